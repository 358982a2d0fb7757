package ladderui_test

import (
	"crypto/subtle"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/ladderui"
	"github.com/rabbitladder/ladder/ops"
)

// A service shows the page under /admin/ladder/ to those who have logged in. This example needs a
// broker.
func Example() {
	l, err := ladder.New(ladder.Config{})
	if err != nil {
		log.Fatal(err)
	}
	operator, err := ops.New(ops.Config{
		Ladder:        l,
		Connection:    &ladder.Connection{URLs: []string{"amqp://guest:guest@localhost:5672/"}},
		ManagementURL: "http://guest:guest@localhost:15672",
	})
	if err != nil {
		log.Fatal(err)
	}
	page, err := ladderui.New(ladderui.Config{Operator: operator, Authorize: isStaff})
	if err != nil {
		log.Fatal(err)
	}
	defer operator.Close()

	mux := http.NewServeMux()
	mux.Handle("/admin/ladder/", page)
	server := &http.Server{Addr: "localhost:8080", Handler: mux, ReadHeaderTimeout: time.Minute}
	log.Print(server.ListenAndServe())
}

// isStaff stands for the check of your own login.
func isStaff(r *http.Request) bool {
	session, err := r.Cookie("session")
	if err != nil || session.Value == "" {
		return false
	}
	return subtle.ConstantTimeCompare([]byte(session.Value), []byte(os.Getenv("STAFF_SESSION"))) == 1
}
