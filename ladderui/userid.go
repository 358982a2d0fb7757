package ladderui

import (
	"errors"
	"fmt"
	"slices"

	"github.com/rabbitladder/ladder/internal/text/humanize"
	"github.com/rabbitladder/ladder/ops"
)

// userIDOption returns the option for the checkbox of the template "drop user ids".
func (r *request) userIDOption() ops.RepublishOption {
	return ops.DropUserIDs(r.PostForm.Has("drop-user-ids"))
}

// HasUserID reports whether the message has a UserId, or a consumer's copy of one.
func (m message) HasUserID() bool {
	if m.parked != nil {
		return m.parked.Message.UserId != ""
	}
	return m.Origin.User != ""
}

// resultErrors returns the errors of a result. Those about a UserId name a flag of the command, so
// it replaces them with one that names the page's checkbox.
func resultErrors(result ops.Result) []error {
	if result.KeptForUserID == 0 {
		return result.Errors
	}
	kept := fmt.Errorf("%s stayed to keep the UserId, which this page cannot republish: "+
		"if no handler needs it, try again with “Drop the UserId if necessary”, which is in the forms of Realign, Replay… and Correct…",
		humanize.Count(result.KeptForUserID, "message"))
	others := slices.DeleteFunc(slices.Clone(result.Errors), func(err error) bool { return errors.Is(err, ops.ErrUserID) })
	return append([]error{kept}, others...)
}
