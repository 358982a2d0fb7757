package management

// A Subscriber is a consumer of a queue.
type Subscriber struct {
	Tag string `json:"consumer_tag"`
	// Channel is a JSON object. Until RabbitMQ has statistics for the channel, it can be an empty
	// array.
	Channel any `json:"channel_details"`
}

// Connection returns the name of the consumer's connection, or "" if it is unknown. The name
// includes the client's address.
func (s Subscriber) Connection() string {
	details, _ := s.Channel.(map[string]any)
	name, _ := details["connection_name"].(string)
	return name
}
