package ops

import (
	"context"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ops/internal/broker"
	"github.com/rabbitladder/ladder/ops/internal/snapshot"
)

// This file refuses operations that a policy could harm while the operator can't see policies.

// requireManagementURL returns an error if the operator has no management API, unless the user has
// accepted the risk. The argument completes the words "only the management API shows".
func (o *Operator) requireManagementURL(shows string) error {
	if o.client.Management != nil || o.config.AllowUnseenPolicies {
		return nil
	}
	return fmt.Errorf("%w: the management URL is missing, and only the management API shows %s: "+
		"set LADDER_MANAGEMENT_URL (ManagementURL in a program). %s", ladder.ErrInvalidConfig, shows, broker.AllowUnseenPoliciesHint)
}

// requireAPIForReplay returns an error unless the management API answers, or the user has accepted
// the risk. It runs before the first read, because a read can count towards a delivery limit.
func (o *Operator) requireAPIForReplay(ctx context.Context) error {
	if o.client.Management == nil || o.config.AllowUnseenPolicies {
		return o.requireManagementURL(riskOfReplay)
	}
	_, err := o.client.Management.Overview(ctx)
	if err == nil || !broker.CanContinueWithoutAPI(ctx, err) {
		return err
	}
	return apiDownError(err)
}

// requireBindingsForReplay is for a replay that finds its queues by their bindings.
func (o *Operator) requireBindingsForReplay(routes *snapshot.Resolver) error {
	if routes.APIError == nil || o.config.AllowUnseenPolicies {
		return nil
	}
	return apiDownError(routes.APIError)
}

const riskOfReplay = "whether a policy would make a queue drop the replayed messages"

func apiDownError(err error) error {
	return fmt.Errorf("ladder: only the management API shows %s: %w. Try again when it answers. %s", riskOfReplay, err, broker.AllowUnseenPoliciesHint)
}
