name: gate

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

# A new commit ends the run of its pull request. Each push has its own group.
concurrency:
  group: gate-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  oldest:
    name: demo quick
    uses: ./.github/workflows/stages.yml
    with:
      stages: demo quick
      rabbitmq: 3.10.8-management
  between:
    name: between, RabbitMQ 4.0
    uses: ./.github/workflows/stages.yml
    with:
      stages: between
      rabbitmq: 4.0.5-management
  newest:
    name: demo quick, RabbitMQ 4.4
    uses: ./.github/workflows/stages.yml
    with:
      stages: demo quick
      rabbitmq: 4.4-management # not pinned, because new users get its latest patch
  rest:
    name: ${{ matrix.stages }}
    strategy:
      fail-fast: false
      matrix:
        stages: [slow, faults, modules, dist compat, golden lint, race sim_race cross]
    uses: ./.github/workflows/stages.yml
    with:
      stages: ${{ matrix.stages }}
