package guard

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Client talks to this node's guard, the self-fencing daemon that freezes HA-managed guests when the lease expires.
// Each call opens its own connection, so a blocked call or a guard restart does not affect other calls. It is safe for
// concurrent use. Every method returns when ctx is done, and returns model.ErrUnavailable if the guard does not
// respond.
type Client struct{ socket, profile string }

// New returns a client for the guard at socket, without connecting.
func New(socket string) *Client { return &Client{socket: socket} }

// ForProfile returns the client of an agent whose cluster has the named HA profile; "" is the default. Renew and Status
// switch the guard to that profile, and fail if it cannot follow it.
func (c *Client) ForProfile(name string) *Client {
	return &Client{socket: c.socket, profile: cmp.Or(name, lease.ProfileDefault)}
}

// Dial returns a client after checking that a guard responds at socket.
func Dial(ctx context.Context, socket string) (*Client, error) {
	c := New(socket)
	if _, err := c.Status(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// Renew allows the registered guests of epoch to run until deadline on CLOCK_BOOTTIME. The epoch is a counter that
// rises each time the node is fenced. It never shortens the lease. It returns model.ErrConflict for an outdated epoch.
func (c *Client) Renew(ctx context.Context, epoch uint64, deadline time.Duration) error {
	_, err := c.call(ctx, request{Op: "renew", Epoch: epoch, DeadlineNS: int64(deadline), Profile: c.profile})
	return err
}

// Protect registers a group (one guest's cgroup) with the guard and creates its cgroup if necessary. An empty Cgroup
// means the group's name in GuestsDir. A process may be started in that cgroup only after Protect has returned nil. It
// is idempotent.
//
// It returns model.ErrUnavailable without a valid lease, ErrConflict if the epoch is not the lease's, ErrBusy while the
// group is being killed, and ErrInvalid for an invalid group.
func (c *Client) Protect(ctx context.Context, g lease.Group) error {
	_, err := c.call(ctx, request{Op: "protect", Group: &g})
	return err
}

// Unprotect unregisters a group. Its processes and cgroup are left alone, except that the empty cgroup of a group with
// BlockNetwork is blocked and removed. An unknown name is not an error. It returns model.ErrBusy while the group is
// frozen or being killed.
func (c *Client) Unprotect(ctx context.Context, name string) error {
	_, err := c.call(ctx, request{Op: "unprotect", Name: name})
	return err
}

// Fence kills all groups of epochs before the given one and revokes their lease. It returns nil once each is confirmed
// dead and its cgroup is removed. It is idempotent.
func (c *Client) Fence(ctx context.Context, epoch uint64) error {
	_, err := c.call(ctx, request{Op: "fence", Epoch: epoch})
	return err
}

// Status returns the guard's state.
func (c *Client) Status(ctx context.Context) (Status, error) {
	r, err := c.call(ctx, request{Op: "status", Profile: c.profile})
	if err != nil {
		return Status{}, err
	}
	if r.Status == nil {
		return Status{}, fmt.Errorf("query guard at %s: the response contains no status", c.socket)
	}
	return *r.Status, nil
}

func (c *Client) call(ctx context.Context, req request) (response, error) {
	if at, ok := ctx.Deadline(); ok {
		req.NotAfterNS = int64(sys.BootTime() + time.Until(at))
	}
	r, err := c.exchange(ctx, req)
	if err == nil {
		return r, r.err()
	}
	if ctx.Err() != nil {
		return response{}, fmt.Errorf("%s request to guard at %s: %w", req.Op, c.socket, ctx.Err())
	}
	return response{}, model.Errorf(model.ErrUnavailable,
		"the guard at %s is not responding: %v; start it with `sauh guard`", c.socket, err)
}

func (c *Client) exchange(ctx context.Context, req request) (response, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", c.socket)
	if err != nil {
		return response{}, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer func() { stop(); _ = conn.Close() }()
	line, err := json.Marshal(req)
	if err != nil {
		return response{}, err
	}
	if _, err := conn.Write(append(line, '\n')); err != nil {
		return response{}, err
	}
	reply, err := bufio.NewReader(conn).ReadBytes('\n')
	if err != nil {
		return response{}, errors.Join(errors.New("the connection closed before a response was received"), err)
	}
	var r response
	if err := json.Unmarshal(reply, &r); err != nil {
		return response{}, err
	}
	return r, nil
}
