package ops

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/entry"
	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/policy"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

func TestLargeLimitIsAWarningUntilAQueueNearsIt(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	level, parking, entered, held, failed := l.Level(3), l.ParkingQueue(), l.EntryQueue("a"), l.HoldingQueues()[0], "a.failed"
	const rejects, far, near = "reject-publish", "no harm yet", "At least 80 %"
	for _, c := range []struct {
		queue, kind, overflow string
		limit, used           int64 // in thousands of messages, and in MB
		want                  Severity
		says                  string
	}{
		{level, "quorum", rejects, 500, 399, Warning, far},
		{level, "quorum", rejects, 500, 400, Error, near},
		{level, "quorum", rejects, 100, 0, Warning, far},
		{level, "quorum", rejects, 99, 0, Error, "A full level"},
		{level, "classic", rejects, 500, 0, Warning, far},
		{level, "classic", "reject-publish-dlx", 500, 0, Error, "early"},
		{parking, "quorum", rejects, 500, 0, Warning, far},
		{parking, "quorum", rejects, 500, 500, Error, near},
		{parking, "quorum", "drop-head", 500, 0, Error, "loses them"},
		{entered, "quorum", rejects, 500, 0, Warning, far},
		{entered, "quorum", rejects, 500, 450, Error, near},
		{held, "quorum", rejects, 500, 0, Warning, far},
		{held, "quorum", rejects, 500, 450, Warning, near},
		{failed, "quorum", rejects, 500, 0, "", ""},
		{failed, "quorum", rejects, 500, 450, Warning, near},
	} {
		for key, scale := range map[string]int64{"max-length": 1000, "max-length-bytes": 1_000_000} {
			d := &diagnosis{ladder: l, snapshot: snapshot.New()}
			s, q := d.snapshot, management.Queue{Name: c.queue, Type: c.kind, Messages: new(c.used * 1000), ReadyBytes: new(c.used * 1_000_000)}
			s.Queue[q.Name], s.Failed.Queues = q, []snapshot.FailedQueue{{Queue: failed}}
			if names, ok := entry.Parse(q.Name); ok {
				s.Entries.Queues[names] = q
			}
			s.Policies.Regular = policy.NewList("policy", []management.Policy{{
				Name: "default", Pattern: ".*", ApplyTo: "all", Definition: management.Definition{key: float64(c.limit * scale), "overflow": c.overflow},
			}}, "")
			d.checkPolicies()
			if c.want == "" {
				require.Empty(t, d.findings, "%s %+v", key, c)
				continue
			}
			require.Len(t, d.findings, 1, "%s %+v", key, c)
			require.Equal(t, c.want, d.findings[0].Severity, "%s %+v", key, c)
			require.Contains(t, d.findings[0].Problem, c.says, "%s %+v", key, c)
			require.Equal(t, c.says == far, d.findings[0].Minor, "%s %+v", key, c)
		}
	}
}

// The status shows a minor finding as a note, so another rule's finding would go unseen.
func TestWhichRulesAreMinor(t *testing.T) {
	t.Parallel()
	for key, rules := range rulesByPolicyKey {
		for _, r := range rules {
			isHarmless := strings.Contains(r.effect, "no harm yet")
			require.Equal(t, isHarmless || r.roles == roleConsumer, r.severity == minor, "%s: %s", key, r.effect)
		}
	}
}

func TestWhichPoliciesDropABacklog(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	type values = management.Definition
	for name, c := range map[string]struct {
		kind              string
		policy, arguments values
		drops             bool
	}{
		"length":                  {"quorum", values{"max-length": 20.0}, nil, true},
		"bytes":                   {"classic", values{"max-length-bytes": 1e9}, nil, true},
		"TTL":                     {"quorum", values{"message-ttl": 1e4, "overflow": "reject-publish"}, nil, true},
		"rejects":                 {"quorum", values{"max-length": 20.0, "overflow": "reject-publish"}, nil, false},
		"rejects by its argument": {"classic", values{"max-length": 20.0}, values{"x-overflow": "reject-publish"}, false},
		"unsupported overflow":    {"quorum", values{"max-length": 20.0, "overflow": "reject-publish-dlx"}, nil, true},
		"dead-letters":            {"quorum", values{"max-length": 20.0, "dead-letter-exchange": "dead"}, nil, false},
		"only its own limit":      {"quorum", values{"delivery-limit": 5.0}, values{"x-max-length": 20.0}, false},
		"own limit is lower":      {"quorum", values{"max-length": 20.0}, values{"x-max-length": 10.0}, false},
		"own limit is the same":   {"quorum", values{"message-ttl": 20.0}, values{"x-message-ttl": 20.0}, false},
		"own limit is higher":     {"quorum", values{"max-length": 20.0}, values{"x-max-length": 30.0}, true},
		"stream":                  {"stream", values{"max-length-bytes": 1e9}, nil, false},
		"paused, but missing":     {"", values{"max-length": 20.0}, nil, false},
	} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Consumers.Queues = []management.Queue{{Name: "mailer", Type: c.kind, Arguments: c.arguments}}
		d.snapshot.Policies.Regular = policy.NewList("policy", []management.Policy{{
			Name: "platform", Pattern: "^mailer$", ApplyTo: "all", Definition: c.policy,
		}}, "")
		d.checkPolicies()
		if !c.drops {
			require.Empty(t, d.findings, name)
			continue
		}
		require.Len(t, d.findings, 1, name)
		require.Equal(t, PolicyDropsMessages, d.findings[0].Code, name)
		require.True(t, d.findings[0].Minor, name)
	}
}

func TestRemedyForATTLOnFailedQueues(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	d := &diagnosis{ladder: l, snapshot: snapshot.New()}
	s := d.snapshot
	s.Queue["a.failed"], s.Failed.Queues = management.Queue{Name: "a.failed", Type: "quorum"}, []snapshot.FailedQueue{{Queue: "a.failed"}}
	s.Policies.Regular = policy.NewList("policy", []management.Policy{{
		Name: "tidy", Pattern: "failed", ApplyTo: "all", Definition: management.Definition{"message-ttl": 1000.0},
	}}, "")
	d.checkPolicies()
	require.Len(t, d.findings, 1)
	require.Regexp(t, "ladder failed drop .*--until", d.findings[0].Remedy)
}

// BenchmarkPolicies reports how much longer the check takes with ten times the queues and policies.
func BenchmarkPolicies(b *testing.B) {
	l, err := ladder.New(ladder.Config{})
	require.NoError(b, err)
	check := func(n int) time.Duration {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		s, policies := d.snapshot, make([]management.Policy, n)
		for i := range policies {
			pattern := fmt.Sprintf([]string{`^team-%d\.`, `^team.*-%d\..*failed$`}[i%2], i)
			policies[i] = management.Policy{Name: pattern, Pattern: pattern, ApplyTo: "all", Definition: management.Definition{"expires": 1.0}}
			for k := range 10 {
				name := fmt.Sprintf("team-%d.queue%d.failed", i, k)
				s.Queue[name], s.Failed.Queues = management.Queue{Name: name, Type: "quorum"}, append(s.Failed.Queues, snapshot.FailedQueue{Queue: name})
			}
		}
		start := time.Now()
		s.Policies.Regular = policy.NewList("policy", policies, "")
		d.checkPolicies()
		require.Len(b, d.findings, n)
		return time.Since(start)
	}
	var small, large time.Duration
	for b.Loop() {
		small, large = small+check(100), large+check(1000)
	}
	b.ReportMetric(float64(small.Milliseconds())/float64(b.N), "ms/1000-queues")
	b.ReportMetric(float64(large)/float64(small), "ratio")
}

func TestPoliciesOfTheStoppedQueue(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind       ladder.QueueType
		key        string
		definition management.Definition
		want       Severity
	}{
		{ladder.Quorum, "message-ttl", management.Definition{"message-ttl": 1e9}, Error},
		{ladder.Classic, "expires", management.Definition{"expires": 1e9}, Error},
		{ladder.Quorum, "max-length", management.Definition{"max-length": 1e9, "overflow": "drop-head"}, Error},
		{ladder.Quorum, "max-length-bytes", management.Definition{"max-length-bytes": 9.0, "overflow": "reject-publish-dlx"}, Error},
		{ladder.Classic, "max-length", management.Definition{"max-length": 9.0, "overflow": "drop-head"}, Warning},
		{ladder.Quorum, "max-length", management.Definition{"max-length": 9.0}, Warning},
		{ladder.Quorum, "max-length", management.Definition{"max-length": 1e9}, Warning},
		{ladder.Quorum, "delivery-limit", management.Definition{"delivery-limit": 3.0}, Warning},
		{ladder.Quorum, "delayed-retry-type", management.Definition{"delayed-retry-type": "all", "delayed-retry-min": 9.0}, Warning},
	} {
		l, err := ladder.New(ladder.Config{QueueType: c.kind})
		require.NoError(t, err)
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		d.snapshot.Policies.Regular = policy.NewList("policy", []management.Policy{{Name: "p", Pattern: "stopped$", ApplyTo: "all", Definition: c.definition}}, "")
		d.checkPolicies()
		require.Empty(t, d.findings, "the queue does not exist yet")
		if err := checkStoppedPolicies(l, d.snapshot); c.want == Error {
			require.ErrorIs(t, err, ladder.ErrInvalidConfig, c)
			require.Regexp(t, "policy p .*"+c.key+" .*Change the policy", err.Error())
		} else {
			require.NoError(t, err, c)
		}
		d.snapshot.Queue[l.StoppedQueue()] = management.Queue{Name: l.StoppedQueue(), Type: string(c.kind), Arguments: map[string]any{"x-overflow": "reject-publish"}}
		d.checkPolicies()
		require.Len(t, d.findings, 1, c)
		require.Equal(t, c.want, d.findings[0].Severity, c)
	}
}

func TestRemedyForAPolicyOnEntryQueues(t *testing.T) {
	t.Parallel()
	l, err := ladder.New(ladder.Config{})
	require.NoError(t, err)
	for pattern, want := range map[string]string{
		`\.inbox$`:       `^(?!ladder\.\d+x\d).*(?:\.inbox$)`,
		`^.*inbox`:       `^(?!ladder\.\d+x\d).*inbox`,
		`^mail|inbox$`:   `^(?!ladder\.\d+x\d).*(?:^mail|inbox$)`,
		`(?<=\.)inbox`:   `^(?!ladder\.\d+x\d).*(?:(?<=\.)inbox)`,
		`\Q.inbox`:       "",
		`(*UTF8)inbox`:   "",
		`(?x)inbox # us`: "",
	} {
		d := &diagnosis{ladder: l, snapshot: snapshot.New()}
		s := d.snapshot
		s.VHost = "shop"
		names := entry.Of(l.String(), "orders.inbox")
		s.Entries.Queues[names] = management.Queue{Name: names.Queue(), Type: "quorum", Policy: "p"}
		s.Policies.Regular = policy.NewList("policy", []management.Policy{{
			Name: "p", Pattern: pattern, ApplyTo: "queues", Priority: 3, Definition: management.Definition{"expires": 864e5},
		}}, "")
		d.checkPolicies()
		require.Len(t, d.findings, 1, pattern)
		remedy := d.findings[0].Remedy
		if want == "" {
			require.NotContains(t, remedy, "rabbitmqctl", pattern)
			continue
		}
		require.Contains(t, remedy, "`rabbitmqctl set_policy -p 'shop' --priority 3 --apply-to queues 'p' '"+want+`' '{"expires":86400000}'`+"`")
	}
}
