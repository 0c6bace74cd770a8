package qga

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"time"
)

const (
	// freezeTimeout allows the guest to flush its dirty pages.
	freezeTimeout = 60 * time.Second
	// errorReplyTimeout is how long CallNoReply waits for an error response.
	errorReplyTimeout = time.Second
	// fileChunkBytes is the number of bytes of a file that one command transfers.
	fileChunkBytes = 1 << 20
)

// Ping returns nil if the guest agent responds. Errors are as for Call.
func (c *Client) Ping(ctx context.Context) error { return c.Call(ctx, "guest-ping", nil, nil) }

// Info is the result of guest-info.
type Info struct {
	Version  string    `json:"version"`
	Commands []Command `json:"supported_commands"`
}

// Command describes a command that the agent supports.
type Command struct {
	Name            string `json:"name"`
	Enabled         bool   `json:"enabled"`
	SuccessResponse bool   `json:"success-response"` // false if success has no response
}

// Info asks the agent for its version and commands.
func (c *Client) Info(ctx context.Context) (Info, error) {
	return c.Query[Info](ctx, "guest-info", nil)
}

// ShutdownMode is the mode of guest-shutdown.
type ShutdownMode string

// Values of ShutdownMode.
const (
	PowerOff ShutdownMode = "powerdown"
	Halt     ShutdownMode = "halt"
	Reboot   ShutdownMode = "reboot"
)

// Shutdown asks the guest to shut down. Errors are as for CallNoReply.
func (c *Client) Shutdown(ctx context.Context, mode ShutdownMode) error {
	return c.CallNoReply(ctx, "guest-shutdown", map[string]ShutdownMode{"mode": mode})
}

// CallNoReply is like Call for commands that have no success response: guest-shutdown and guest-suspend-*. It returns
// nil if the agent does not reject the command within a second, and ErrUnresponsive if the agent does not respond to a
// preceding ping.
func (c *Client) CallNoReply(ctx context.Context, command string, args any) error {
	if err := c.Ping(ctx); err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	short, cancel := context.WithTimeout(ctx, errorReplyTimeout)
	defer cancel()
	err := c.Call(short, command, args, nil)
	if errors.Is(err, ErrUnresponsive) {
		return ctx.Err()
	}
	return err
}

// Interface is a network interface inside the guest.
type Interface struct {
	Name      string    `json:"name"`
	MAC       string    `json:"hardware-address,omitempty"`
	Addresses []Address `json:"ip-addresses,omitempty"`
}

// Address is an IP address of an Interface.
type Address struct {
	IP     string `json:"ip-address"`
	Type   string `json:"ip-address-type"` // "ipv4" or "ipv6"
	Prefix int    `json:"prefix"`
}

// Interfaces lists the guest's network interfaces.
func (c *Client) Interfaces(ctx context.Context) ([]Interface, error) {
	return c.Query[[]Interface](ctx, "guest-network-get-interfaces", nil)
}

// The states of a guest's file systems.
const (
	Thawed = "thawed"
	Frozen = "frozen"
)

// Freeze flushes and freezes the guest's file systems, and returns their number. [Client.FreezeLimit] bounds it
// regardless of ctx. Call Thaw after an error, because the guest may still complete the freeze.
func (c *Client) Freeze(ctx context.Context) (int, error) {
	const command = "guest-fsfreeze-freeze"
	limit := c.FreezeLimit
	if limit == nil {
		limit = func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, freezeTimeout)
		}
	}
	limited, cancel := limit(ctx)
	defer cancel()
	n, err := c.Query[int](limited, command, nil)
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		err = fmt.Errorf("%s: %w (%w)", command, ErrUnresponsive, context.Cause(limited))
	}
	return n, err
}

// Thaw undoes Freeze and returns the number of thawed file systems. It is not an error if none is frozen. The agent
// responds only after an abandoned Freeze has completed, so retry after ErrUnresponsive.
func (c *Client) Thaw(ctx context.Context) (int, error) {
	return c.Query[int](ctx, "guest-fsfreeze-thaw", nil)
}

// Program is a program for Exec to run in the guest.
type Program struct {
	Path  string   `json:"path"`
	Args  []string `json:"arg,omitempty"`
	Env   []string `json:"env,omitempty"` // NAME=value
	Input []byte   `json:"input-data,omitempty"`
	// Capture keeps the program's output for ExecStatus.
	Capture bool `json:"capture-output,omitempty"`
}

// ExecStatus is the status of a program started by Exec.
type ExecStatus struct {
	Exited   bool `json:"exited"`
	ExitCode int  `json:"exitcode"`
	Signal   int  `json:"signal"` // 0 unless killed by a signal
	// Out and Err are the captured output, available after the exit. OutTruncated and ErrTruncated mean that the agent
	// kept only part of it.
	Out          []byte `json:"out-data"`
	Err          []byte `json:"err-data"`
	OutTruncated bool   `json:"out-truncated"`
	ErrTruncated bool   `json:"err-truncated"`
}

// Exec starts a program and returns its PID in the guest.
func (c *Client) Exec(ctx context.Context, p Program) (int, error) {
	r, err := c.Query[struct {
		PID int `json:"pid"`
	}](ctx, "guest-exec", p)
	return r.PID, err
}

// ExecStatus returns the status of program pid. The agent reports an exit only once.
func (c *Client) ExecStatus(ctx context.Context, pid int) (ExecStatus, error) {
	return c.Query[ExecStatus](ctx, "guest-exec-status", map[string]int{"pid": pid})
}

// SetPassword sets the password of a guest user. If crypted is set, password is a crypt(3) hash.
func (c *Client) SetPassword(ctx context.Context, user, password string, crypted bool) error {
	return c.Call(ctx, "guest-set-user-password", map[string]any{
		"username": user, "password": base64.StdEncoding.EncodeToString([]byte(password)), "crypted": crypted,
	}, nil)
}

// ReadFile reads up to limit bytes of a guest file from offset, and reports whether there is more. Each request has its
// own timeout, so a guest that stops responding fails the call early.
func (c *Client) ReadFile(
	ctx context.Context, path string, offset int64, limit int,
) (data []byte, more bool, err error) {
	handle, err := c.openFile(ctx, path, "r")
	if err != nil {
		return nil, false, err
	}
	defer func() { err = errors.Join(err, c.closeFile(ctx, handle)) }()
	if offset > 0 {
		if _, err := c.queryStep[any](ctx, "guest-file-seek", map[string]any{
			"handle": handle, "offset": offset, "whence": "set",
		}); err != nil {
			return nil, false, err
		}
	}
	for {
		r, err := c.queryStep[struct {
			Data []byte `json:"buf-b64"`
			EOF  bool   `json:"eof"`
		}](ctx, "guest-file-read", map[string]int{"handle": handle, "count": min(fileChunkBytes, limit-len(data)+1)})
		if err != nil {
			return nil, false, err
		}
		data = append(data, r.Data...)
		if len(data) > limit {
			return data[:limit], true, nil
		}
		if r.EOF || len(r.Data) == 0 {
			return data, false, nil
		}
	}
}

// WriteFile creates or replaces a file in the guest. If add is set, it appends instead.
func (c *Client) WriteFile(ctx context.Context, path string, data []byte, add bool) (err error) {
	mode := "w"
	if add {
		mode = "a"
	}
	handle, err := c.openFile(ctx, path, mode)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.closeFile(ctx, handle)) }()
	for len(data) > 0 {
		r, err := c.queryStep[struct {
			Count int `json:"count"`
		}](ctx, "guest-file-write", map[string]any{"handle": handle, "buf-b64": data[:min(fileChunkBytes, len(data))]})
		if err != nil {
			return err
		}
		if r.Count <= 0 || r.Count > len(data) {
			return fmt.Errorf("guest-file-write: the guest agent reported writing %d of %d bytes", r.Count, len(data))
		}
		data = data[r.Count:]
	}
	return nil
}

// queryStep is Query for one step of a longer operation, with its own timeout.
func (c *Client) queryStep[T any](ctx context.Context, command string, args any) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*DefaultTimeout) // allow for waiting behind another call
	defer cancel()
	return c.Query[T](ctx, command, args)
}

func (c *Client) openFile(ctx context.Context, path, mode string) (int, error) {
	return c.queryStep[int](ctx, "guest-file-open", map[string]string{"path": path, "mode": mode})
}

// closeFile closes the handle even if ctx has ended. Otherwise it would stay open until the agent exits.
func (c *Client) closeFile(ctx context.Context, handle int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), DefaultTimeout)
	defer cancel()
	return c.Call(ctx, "guest-file-close", map[string]int{"handle": handle}, nil)
}
