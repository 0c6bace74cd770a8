package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// loginPort is where a browser comes back to that logs in for `sauh login`. It is not any free one, because providers want to know the address before.
const loginPort = 8400

// browse has a person log in to a realm with a browser on this machine, which comes back to port, and returns who that is.
func browse(ctx context.Context, env *command.Env, o client.Options, realm string, port uint16) (user string, _ client.Options, err error) {
	c := client.New(o)
	defer c.Close()
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return "", o, fmt.Errorf("listen for the browser redirect: %w; use --port to select another port that is registered with the provider", err)
	}
	came, begun := make(chan url.Values, 1), make(chan string, 1)
	page := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		state := <-begun
		begun <- state
		if q.Get("state") != state { // browsers ask for an icon, too, and other pages may send somebody else's login here
			http.NotFound(w, r)
			return
		}
		fmt.Fprintln(w, "You can close this page. 'sauh login' continues in the terminal.")
		select {
		case came <- q:
		default: // it came before
		}
	})}
	go func() { _ = page.Serve(ln) }() // until Shutdown
	defer func() {
		late, stop := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer stop()
		_ = page.Shutdown(late)
	}()
	back := fmt.Sprintf("http://localhost:%d/", port)
	address, err := c.OpenIDAddress(ctx, realm, back)
	if err != nil {
		return "", o, err
	}
	asked, err := url.Parse(address)
	if err != nil {
		return "", o, fmt.Errorf("log in to realm %s: %w", realm, err)
	}
	begun <- asked.Query().Get("state")
	fmt.Fprintf(env.Stderr, "to log in, open this URL in a browser on this host:\n  %s\n", output.Escape(address))
	select {
	case <-ctx.Done():
		return "", o, ctx.Err()
	case q := <-came:
		if q.Get("code") == "" {
			return "", o, errors.New("the provider rejected the login: " + cmp.Or(q.Get("error_description"), q.Get("error"), "no reason given"))
		}
		user, o.Header, err = c.OpenIDLogin(ctx, q.Get("code"), q.Get("state"), back)
	}
	if err != nil {
		return "", o, fmt.Errorf("log in to realm %s: %w", realm, err)
	}
	return user, o, nil
}
