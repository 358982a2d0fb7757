package wire

// DescribeMessage returns the words with which error texts refer to the message with this ID.
func Named(id string) string {
	if id == "" {
		return "a message without an ID"
	}
	return "message " + id
}
