package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/management"
)

func TestPolicyPatterns(t *testing.T) {
	t.Parallel()
	for pattern, want := range map[string]bool{
		``: true, `^mailer`: true, `^mailer$`: false, `failed$`: true, `(?i)MAILER`: true, `^(sms|mailer)\.`: true,
		`sms|ail`: true, `^(eu\.)?mailers?`: true, `^m.*x`: false, `^(?!amq\.).*`: true, `^(?!(amq|mailer)\.)`: false,
		`^(?!.*\.failed$)mailer`: false, `^(?!a)(?!b)mail`: true, `^(?!a)ail`: false,
	} {
		l := NewList("policy", []management.Policy{{Name: "p", Pattern: pattern, ApplyTo: "all"}}, "")
		assert.NotNil(t, l.All[0].Matches, pattern)
		assert.Equal(t, want, l.Of(Target{Name: "mailer.failed", Kind: "quorum"}) != nil, pattern)
	}
}

func TestExcept(t *testing.T) {
	t.Parallel()
	for _, pattern := range []string{``, `.*`, `^(?!amq\.)`, `orders`, `^orders|level`, `^(orders|ladder)`, `[|o]rders`} {
		matches := compilePattern(Except(pattern, []string{`ladder\.`, `.*\.failed$`}))
		require.NotNil(t, matches, pattern)
		for name, want := range map[string]bool{"orders": true, "orders.failed": false, "ladder.level-entry.orders": false} {
			assert.Equal(t, want, matches(name), "%s, %s", pattern, name)
		}
		assert.Equal(t, compilePattern(pattern)("amq.topic"), matches("amq.topic"), pattern)
	}
	for _, pattern := range []string{`^(?!a)b|(c)`, `^(?!a)(?!b)c|(d)`} {
		assert.Nil(t, compilePattern(pattern), "the exception does not reach the alternative of %s", pattern)
	}
}
