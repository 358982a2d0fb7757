package ops

// Each kind of option embeds the kinds that fewer operations take. The compiler therefore refuses
// an option wherever the operation would not heed it.

// A ScanOption limits how much of a queue is read; see [First] and [Until]. Scans, drops and
// replays of failed, parked and stopped messages take it.
type ScanOption interface {
	DropOption
	isScanOption()
}

// A DropOption is [DryRun] or a [ScanOption]. Drops and replays take it. A slice of options needs
// the type of the operation's parameter.
type DropOption interface {
	ReplayOption
	DropFailedOption
	isDropOption()
}

// A DropFailedOption is [Unmarked] or a [DropOption]. [Operator.DropFailed] takes it.
type DropFailedOption interface {
	readOptionSetter
	isDropFailedOption()
}

// A RepublishOption is [DropUserIDs]. Realignments, moves and all replays take it.
type RepublishOption interface {
	ReplayOption
	isRepublishOption()
}

// A ReplayOption is [OnUnseen], a [RepublishOption] or a [DropOption]. All replays take it.
type ReplayOption interface {
	ReplayFailedOption
	isReplayOption()
}

// A ReplayFailedOption is [To], [Incomplete], [AllowExpired] or a [ReplayOption].
// [Operator.ReplayFailed] and [Operator.CorrectFailed] take it.
type ReplayFailedOption interface {
	readOptionSetter
	isReplayFailedOption()
}

type readOptionSetter interface {
	apply(*readOptions)
}

// A ListOption is an option of [Operator.ListFailed] and [Operator.ListParked]; see [OnCut].
type ListOption interface {
	applyList(*listOptions)
}

// First makes an operation read only the first n messages of the queue. This is faster if the queue
// is long. Zero means no limit, and the operation refuses a negative n.
func First(n int) ScanOption {
	return readOption(func(o *readOptions) { o.maxMessages = n })
}

// Until makes an operation stop once done returns true. Use Until to skip the rest of a long queue
// after you have found the messages that you want.
func Until(done func() bool) ScanOption {
	return readOption(func(o *readOptions) { o.shouldStop = done })
}

// DryRun makes a replay, a correction or a drop read the messages, but leave them all in their
// queue. Result.Done counts the messages that a real run would affect. Nothing is recorded in the
// journal.
func DryRun() DropOption {
	return readOption(func(o *readOptions) { o.dryRun = true })
}

// OnUnseen makes a replay call f as soon as it adds a line to Result.Unseen, the list of checks
// that the replay could not make. f is normally called before the first affected message is sent.
// The exception is the warning that the target queue has not grown.
func OnUnseen(f func(line string)) ReplayOption {
	return readOption(func(o *readOptions) { o.onUnseen = f })
}

// DropUserIDs says whether an operation may republish a message that then loses its UserId; see
// [ErrUserID]. Result.DroppedUserIDs counts such messages. The other messages keep their UserId.
func DropUserIDs(allowed bool) RepublishOption {
	return readOption(func(o *readOptions) { o.dropUserIDs = allowed })
}

// To sends replayed and corrected messages to the given queue, instead of the queue that they
// failed in. Use To for a renamed queue. The messages keep their destination.
func To(queue string) ReplayFailedOption {
	return readOption(func(o *readOptions) { o.replayTarget = queue })
}

// Incomplete makes a replay include failed messages with headers that amqp091-go cannot read. The
// messages lose those headers. By default, such messages stay in the failed queue.
func Incomplete() ReplayFailedOption {
	return readOption(func(o *readOptions) { o.allowIncomplete = true })
}

// AllowExpired makes a replay or a correction include failed messages whose deadline has passed.
// They lose that deadline, so their handlers run. By default, they stay; see [ErrExpired]. To
// replay only such messages, also choose them with Filter.Expired.
func AllowExpired() ReplayFailedOption {
	return readOption(func(o *readOptions) { o.allowExpired = true })
}

// Unmarked makes a drop also delete the unmarked messages that [Operator.ListFailed] lists, such as
// those in an error queue of Spring. By default they stay, because they may never have failed.
func Unmarked() DropFailedOption {
	return readOption(func(o *readOptions) { o.dropUnmarked = true })
}

// OnCut makes [Operator.ListFailed] and [Operator.ListParked] call f if they leave out messages of
// the queue. f gets the number of messages that were not read, or were skipped as unmarked.
func OnCut(f func(unlisted int)) ListOption {
	return listOption(func(o *listOptions) { o.onCut = f })
}

// readOptions are the options of one scan, drop, replay, realignment or move.
type readOptions struct {
	maxMessages     int         // 0 means no limit
	shouldStop      func() bool // can be nil
	dryRun          bool
	onUnseen        func(string) // can be nil
	replayTarget    string       // "" means the queue that a message failed in
	allowIncomplete bool
	allowExpired    bool
	dropUnmarked    bool
	dropUserIDs     bool

	onDelayed func(int) // set by a scan; gets Scan.Delayed
}

func newReadOptions[O readOptionSetter](options []O) (o readOptions) {
	for _, option := range options {
		option.apply(&o)
	}
	return o
}

// A readOption implements all option interfaces except ListOption. The result type of its
// constructor decides which operations take it.
type readOption func(*readOptions)

func (f readOption) apply(o *readOptions) { f(o) }
func (readOption) isReplayFailedOption()  {}
func (readOption) isDropFailedOption()    {}
func (readOption) isReplayOption()        {}
func (readOption) isRepublishOption()     {}
func (readOption) isDropOption()          {}
func (readOption) isScanOption()          {}

type listOptions struct {
	onCut func(unlisted int) // can be nil
}

type listOption func(*listOptions)

func (f listOption) applyList(o *listOptions) { f(o) }
