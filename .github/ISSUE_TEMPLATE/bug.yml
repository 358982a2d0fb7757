name: Bug report
description: Something doesn't work as the manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        This report is public, so remove passwords and your customers' data.
        If you have found a security weakness, report it in private: choose *Security*, then *Report a vulnerability*.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: If you can, add the steps or a small program that shows it.
    validations:
      required: true
  - type: input
    id: ladder
    attributes:
      label: Versions of ladder and Go
      description: Run `ladder version`, or `go list -m github.com/rabbitladder/ladder` and `go version` in your module.
    validations:
      required: true
  - type: input
    id: servers
    attributes:
      label: Versions of RabbitMQ and PostgreSQL
      description: Also say how many nodes RabbitMQ has, and whether it is a hosted service. PostgreSQL only matters for timers.
    validations:
      required: true
  - type: textarea
    id: inspect
    attributes:
      label: Output of `ladder inspect`
      description: Set `LADDER_URL` and `LADDER_MANAGEMENT_URL` first. The output has the names of your queues.
      render: text
  - type: textarea
    id: logs
    attributes:
      label: Logs of your program and of RabbitMQ
      render: text
