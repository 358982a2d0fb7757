name: weekly

on:
  schedule:
    - cron: 23 3 * * 1
  workflow_dispatch:

permissions:
  contents: read

jobs:
  rabbitmq:
    name: RabbitMQ ${{ matrix.tag }}, ${{ matrix.stages }}
    strategy:
      fail-fast: false
      matrix:
        # The tag "management" is the newest release.
        tag: [3.13-management, 4.0-management, 4.1-management, 4.2-management, 4.3-management, 4.4-management, management]
        stages: [slow holding dist, faults long, modules watermill compat]
    uses: ./.github/workflows/stages.yml
    with:
      stages: ${{ matrix.stages }}
      rabbitmq: ${{ matrix.tag }}
  holding:
    name: RabbitMQ 4.4, faults with holding queues
    uses: ./.github/workflows/stages.yml
    with:
      stages: faults
      rabbitmq: 4.4-management
      holding: true
  postgresql:
    name: PostgreSQL ${{ matrix.tag }}
    strategy:
      fail-fast: false
      matrix:
        tag: ["13", latest]
    uses: ./.github/workflows/stages.yml
    with:
      stages: slow modules compat
      postgresql: ${{ matrix.tag }}
  oldest:
    name: RabbitMQ 3.10
    uses: ./.github/workflows/stages.yml
    with:
      stages: oldest
      rabbitmq: 3.10-management
  between:
    name: RabbitMQ 4.0.5
    uses: ./.github/workflows/stages.yml
    with:
      stages: between_slow
      rabbitmq: 4.0.5-management
  rest:
    name: ${{ matrix.stages }}
    strategy:
      fail-fast: false
      matrix:
        stages: [vulnerabilities, fuzz, sim, soak, bench archives]
    uses: ./.github/workflows/stages.yml
    with:
      stages: ${{ matrix.stages }}
