package snapshot

import (
	"context"

	"github.com/rabbitladder/ladder/internal/management"
	"github.com/rabbitladder/ladder/ops/internal/broker"
)

// Permissions are those of the virtual host's users. Only [ReadPermissions] reads them.
type Permissions struct {
	Topics []management.TopicPermission
	Users  []management.Permission // empty if Topics is empty
}

// ReadPermissions sets s.Permissions if the ladder can have holding queues. [Read] leaves this step
// out, because it needs an administrator, which monitoring does not have.
func ReadPermissions(ctx context.Context, client *broker.Client, s *Snapshot) error {
	if !s.UsedAPI || len(client.Ladder.HoldingQueues()) == 0 {
		return nil
	}
	return Optional("whether holding queues bypass topic permissions", readPermissions)(ctx, client, s)
}

func readPermissions(ctx context.Context, client *broker.Client, s *Snapshot) (err error) {
	s.Permissions.Topics, err = client.Management.TopicPermissions(ctx, client.VHost)
	if err != nil || len(s.Permissions.Topics) == 0 {
		return err
	}
	s.Permissions.Users, err = client.Management.Permissions(ctx, client.VHost)
	return err
}
