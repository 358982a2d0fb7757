# The other workflows call this one. `.ci/run --help` lists the stages.
# The default images are pinned, so that a new one cannot fail an unrelated change. The weekly run tries new ones.
name: stages

on:
  workflow_call:
    inputs:
      stages:
        description: Names of stages, separated by spaces
        type: string
        required: true
      rabbitmq:
        description: A tag of the official image, with the management plugin
        type: string
        default: 4.3.6-management
      postgresql:
        description: A tag of the official image
        type: string
        default: "17.9"
      holding:
        description: Whether the integration tests of all stages use holding queues
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # make compat builds earlier commits
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # the stages run as root, whose caches are elsewhere
      - name: .ci/run ${{ inputs.stages }}
        env:
          STAGES: ${{ inputs.stages }}
          LADDER_BROKER_IMAGE: rabbitmq:${{ inputs.rabbitmq }}
          LADDER_POSTGRES_IMAGE: postgres:${{ inputs.postgresql }}
          LADDER_HOLDING: ${{ inputs.holding && 'on' || '' }}
        # Root installs the tools that a stage lacks.
        run: |
          read -ra stages <<<"$STAGES"
          sudo --preserve-env=GITHUB_ACTIONS,LADDER_BROKER_IMAGE,LADDER_POSTGRES_IMAGE,LADDER_HOLDING env "PATH=$PATH" bash .ci/run "${stages[@]}"
