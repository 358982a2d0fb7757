package wire

// Named returns what an error calls the message with an identifier.
func Named(id string) string {
	if id == "" {
		return "a message without an ID"
	}
	return "message " + id
}
