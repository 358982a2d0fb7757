package ladder

// An ExchangeBinding binds a consumer's queue to one of your exchanges.
type ExchangeBinding struct {
	// Exchange is the name of the exchange.
	Exchange string
	// Kind is the exchange's type, such as "topic". If Kind is set, the consumer declares a missing
	// exchange, as a durable one. Otherwise it waits for another program to declare the exchange.
	Kind string
	// Key is the binding key, such as "order.#".
	Key string
	// Arguments are the binding's arguments, which a headers exchange matches.
	Arguments map[string]any
}
