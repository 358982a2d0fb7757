// Package ops inspects, tests and repairs ladders. It is for programs that operate a ladder, such
// as the ladder command.
//
// Create an [Operator] with [New]. These are the usual starting points, and each has an example:
//
//   - [Operator.Inspect] reports each problem as a [Finding] with a remedy. A ladder can fail
//     silently: a policy can shorten a delay, or messages can be stuck in a dead-letter worker.
//   - [Operator.ReplayFailed] sends failed messages back to their queue. A [Filter] selects them.
//   - [Operator.PauseFor] stops the consumers of a queue for a time, or until [Operator.Resume].
//   - A [JournalReader] lists waiting retries, the history of a message, and operators' actions.
//
// In an incident, [Operator.ScanDelayed] and [Operator.StopDelayed] find and stop waiting messages.
// For deployments, see [Operator.Declare], [Definitions] and [Operator.Verify].
//
// Most checks need RabbitMQ's management API. Without it, operations use AMQP alone, and
// Report.Unseen lists what they could not check. Operations in which a policy could delete messages
// refuse to run, unless Config.AllowUnseenPolicies is set.
package ops
