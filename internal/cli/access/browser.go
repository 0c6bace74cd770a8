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

// loginPort is the local port of the browser redirect in `sauh login`. It is fixed, because the redirect URL must be
// registered with the provider.
const loginPort = 8400

// browserLogin logs in to a realm through a browser on this machine, which is redirected to port. It returns the user's
// name.
func browserLogin(
	ctx context.Context, env *command.Env, o client.Options, realm string, port uint16,
) (user string, _ client.Options, err error) {
	c := client.New(o)
	defer c.Close()
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return "", o, fmt.Errorf("listen for the browser redirect: %w; use --port to select another port that is "+
			"registered with the provider", err)
	}
	redirects, states := make(chan url.Values, 1), make(chan string, 1)
	page := &http.Server{
		ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			q := r.URL.Query()
			state := <-states
			states <- state
			if q.Get("state") != state { // ignore favicon requests, and foreign logins that other pages may send here
				http.NotFound(w, r)
				return
			}
			fmt.Fprintln(w, "You can close this page. 'sauh login' continues in the terminal.")
			select {
			case redirects <- q:
			default: // a redirect has already arrived
			}
		}),
	}
	go func() { _ = page.Serve(ln) }() // until Shutdown
	defer func() {
		shutdownCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer stop()
		_ = page.Shutdown(shutdownCtx)
	}()
	redirectURL := fmt.Sprintf("http://localhost:%d/", port)
	address, err := c.OpenIDAddress(ctx, realm, redirectURL)
	if err != nil {
		return "", o, err
	}
	authURL, err := url.Parse(address)
	if err != nil {
		return "", o, fmt.Errorf("log in to realm %s: %w", realm, err)
	}
	states <- authURL.Query().Get("state")
	fmt.Fprintf(env.Stderr, "to log in, open this URL in a browser on this host:\n  %s\n", output.Escape(address))
	select {
	case <-ctx.Done():
		return "", o, ctx.Err()
	case q := <-redirects:
		if q.Get("code") == "" {
			return "", o, errors.New("the provider rejected the login: " + cmp.Or(q.Get("error_description"),
				q.Get("error"), "no reason given"))
		}
		user, o.Header, err = c.OpenIDLogin(ctx, q.Get("code"), q.Get("state"), redirectURL)
	}
	if err != nil {
		return "", o, fmt.Errorf("log in to realm %s: %w", realm, err)
	}
	return user, o, nil
}
