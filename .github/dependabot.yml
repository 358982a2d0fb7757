version: 2
updates:
  - package-ecosystem: gomod
    directories:
      - /
      - /bench
      - /cmd/ladder
      - /examples/observability
      - /examples/timers
      - /examples/watermill
      - /internal/test/compat
      - /internal/test/docs/libraries
      - /internal/test/docs/oauth
      - /internal/test/docs/ownloop
      - /internal/test/docs/timers
      - /internal/test/servers
      - /ladderotel
      - /ladderui
      - /ladderwatermill
      - /timer
    schedule:
      interval: weekly
    # The modules require each other, so a dependency must change in all of them at once.
    groups:
      go:
        patterns: ["*"]
    # scripts/release sets these versions.
    ignore:
      - dependency-name: github.com/rabbitladder/ladder*
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
