package management

// A Subscriber is a consumer of a queue.
type Subscriber struct {
	Tag string `json:"consumer_tag"`
	// Channel is an object. Until RabbitMQ has statistics of the channel, it can be an empty list.
	Channel any `json:"channel_details"`
}

// Connection returns the name of the consumer's connection, which has its address, or "".
func (s Subscriber) Connection() string {
	details, _ := s.Channel.(map[string]any)
	name, _ := details["connection_name"].(string)
	return name
}
