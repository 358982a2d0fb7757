package main

import (
	"fmt"
	"io"

	"github.com/rabbitladder/ladder/ops"
)

// A userIDFlag is the flag of all commands that republish messages.
type userIDFlag struct {
	DropUserIDs bool `name:"drop-user-ids" help:"Let a message lose its UserId if RabbitMQ does not accept it from this command's user."`
}

func (f userIDFlag) userIDOption() ops.RepublishOption { return ops.DropUserIDs(f.DropUserIDs) }

// reportUserIDs says how many messages have lost their UserId, or have stayed to keep it.
func reportUserIDs(out io.Writer, result ops.Result) {
	if result.DroppedUserIDs > 0 {
		printNotice(out, fmt.Sprintf("warning: %s lost the UserId.", pluralize(result.DroppedUserIDs, "message")))
	}
	if result.KeptForUserID > 0 {
		printNotice(out, fmt.Sprintf("%s stayed to keep the UserId. If no handler needs it, run the command again with --drop-user-ids.",
			pluralize(result.KeptForUserID, "message")))
	}
}
