package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"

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
