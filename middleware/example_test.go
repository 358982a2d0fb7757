package middleware_test

import (
	"context"
	"fmt"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/laddertest"
	"github.com/rabbitladder/ladder/middleware"
)

// A message that is delivered twice is handled once. Each ID includes the destination, so that two
// events of one order differ. In production the Claimer uses a database.
func ExampleDeduplicate() {
	var claimer laddertest.Claimer
	handler := middleware.Deduplicate(&claimer, nil)(func(_ context.Context, d *ladder.Delivery) error {
		fmt.Println("handled", d.MessageId)
		return nil
	})
	for _, id := range []string{"order.paid:17", "order.cancelled:17", "order.paid:17"} {
		message := &ladder.Delivery{MessageId: id, Queue: "mailer"}
		if err := handler(context.Background(), message); err != nil {
			panic(err)
		}
	}
	fmt.Println(claimer.Completed())
	// Output:
	// handled order.paid:17
	// handled order.cancelled:17
	// [mailer/order.cancelled:17 mailer/order.paid:17]
}
