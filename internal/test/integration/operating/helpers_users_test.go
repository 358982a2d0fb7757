package operating_test

import (
	"context"
	"fmt"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/testwait"
	"github.com/rabbitladder/ladder/ops"
)

// user creates a user with permissions, and returns the URL with it.
func (s *site) user(p ops.Permissions) string {
	s.Helper()
	name := fmt.Sprintf("user-%d", time.Now().UnixNano())
	require.NoError(s, s.broker.AddUser(testwait.Context(s), name, "secret", s.vhost, p.Configure, p.Write, p.Read))
	s.Cleanup(func() { assert.NoError(s, s.broker.DeleteUser(context.Background(), name)) })
	return s.broker.UserURL(name, "secret", s.vhost)
}

// Names with a special character of regular expressions.
var (
	plus       = ladder.Config{Name: "a+b", Levels: 4, Unit: 50 * time.Millisecond}
	plusCelery = ladder.Config{Format: ladder.FormatCelery, Name: "a+b"}
)

func consumerDestinations(passive bool) []string {
	if passive {
		return nil
	}
	return []string{"mail"}
}

// as returns the URL of a new user who may do everything in the site's virtual host.
func (s *site) as(name, tags string) (user, url string) {
	s.Helper()
	user = name + "-" + s.vhost
	require.NoError(s, s.broker.AddTaggedUser(testwait.Context(s), user, "secret of "+name, tags, s.vhost, ".*", ".*", ".*"))
	s.Cleanup(func() { assert.NoError(s, s.broker.DeleteUser(context.Background(), user)) })
	return user, s.broker.UserURL(user, "secret of "+name, s.vhost)
}
