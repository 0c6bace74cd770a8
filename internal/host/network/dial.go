package network

import (
	"context"
	"errors"
	"net"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// DefaultStagger is how long a Dialer waits for one address before it also tries the next. It is longer than a
// connection takes within a data center, and far shorter than the timeout on a dead network.
const DefaultStagger = 200 * time.Millisecond

// Dialer connects to a host that has several addresses. The zero value works. It is safe for concurrent use.
type Dialer struct {
	// Dial makes one attempt. nil means net.Dialer, which uses multipath TCP if the program enables it.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

// attempt is the outcome of dialling one address.
type attempt struct {
	conn net.Conn
	err  error
}

// DialAny connects to the first of addrs ("host:port") that responds. It tries them in order, starting the next after
// DefaultStagger or as soon as an attempt fails, and closes surplus connections. All attempts have ended when it
// returns. It returns the context's error, or model.ErrUnavailable with each address's error.
func (d *Dialer) DialAny(ctx context.Context, network string, addrs []string) (net.Conn, error) {
	if len(addrs) == 0 {
		return nil, model.Errorf(model.ErrUnavailable, "connect: no known address")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attempt, len(addrs))
	next, pending := 0, 0
	start := func() {
		addr := addrs[next]
		next, pending = next+1, pending+1
		go func() {
			conn, err := d.dial(ctx, network, addr)
			results <- attempt{conn, err}
		}()
	}
	start()
	timer := time.NewTimer(DefaultStagger)
	defer timer.Stop()
	var errs []error
	for {
		select {
		case <-timer.C:
			if next < len(addrs) {
				start()
				timer.Reset(DefaultStagger)
			}
		case r := <-results:
			pending--
			if r.err == nil {
				cancel()
				drain(results, pending)
				return r.conn, nil
			}
			errs = append(errs, r.err)
			if next < len(addrs) {
				start()
				timer.Reset(DefaultStagger)
			} else if pending == 0 {
				return nil, unreachable(ctx, errs)
			}
		}
	}
}

// drain waits for the cancelled attempts and closes their connections.
func drain(results <-chan attempt, pending int) {
	for range pending {
		if r := <-results; r.conn != nil {
			_ = r.conn.Close()
		}
	}
}

func unreachable(ctx context.Context, errs []error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return model.Errorf(model.ErrUnavailable, "connect: %v", errors.Join(errs...))
}

func (d *Dialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if d.Dial != nil {
		return d.Dial(ctx, network, addr)
	}
	var nd net.Dialer
	return nd.DialContext(ctx, network, addr)
}
