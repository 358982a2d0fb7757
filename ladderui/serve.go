package ladderui

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/http"
	"time"
)

// Serve serves the page on 127.0.0.1 until ctx ends. Port 0 selects a free port. Serve calls
// started with the page's address, which contains a secret. If Authorize is nil, everybody who
// knows the address can use the page.
func Serve(ctx context.Context, config Config, port int, started func(address string)) error {
	if config.Authorize == nil {
		config.Authorize = func(*http.Request) bool { return true }
	}
	page, err := newHandler(config)
	if err != nil {
		return err
	}
	defer page.background.stop()
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return err
	}
	path := "/" + rand.Text() + "/"
	mux := http.NewServeMux()
	mux.Handle(path, page)
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(listener) }()
	started("http://" + listener.Addr().String() + path)
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	if server.Shutdown(shutdownCtx) != nil { // a request is still processing messages
		return server.Close()
	}
	return nil
}
