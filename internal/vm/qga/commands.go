package qga

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"time"
)

const (
	// freezeTimeout is for what must write out a guest's dirty memory first.
	freezeTimeout = 60 * time.Second
	// refusalTime is how long a refusal of what is not answered otherwise is waited for.
	refusalTime = time.Second
	// chunk is how much of a file is moved by one command, in bytes.
	chunk = 1 << 20
)

// Ping returns nil if the agent answers. Errors as Call.
func (c *Client) Ping(ctx context.Context) error { return c.Call(ctx, "guest-ping", nil, nil) }

// Info is what an agent says of itself.
type Info struct {
	Version  string    `json:"version"`
	Commands []Command `json:"supported_commands"`
}

// Command is one that an agent knows.
type Command struct {
	Name    string `json:"name"`
	Enabled bool   `json:"enabled"`
	Answers bool   `json:"success-response"` // or says nothing when it succeeds
}

// Info asks the agent for its version and commands.
func (c *Client) Info(ctx context.Context) (Info, error) { return Ask[Info](ctx, c, "guest-info", nil) }

// ShutdownMode is how a guest ends.
type ShutdownMode string

// The modes.
const (
	PowerOff ShutdownMode = "powerdown"
	Halt     ShutdownMode = "halt"
	Reboot   ShutdownMode = "reboot"
)

// Shutdown asks the guest to shut down. Errors as Order.
func (c *Client) Shutdown(ctx context.Context, mode ShutdownMode) error {
	return c.Order(ctx, "guest-shutdown", map[string]ShutdownMode{"mode": mode})
}

// Order is Call for what an agent does not answer when it obeys: guest-shutdown and guest-suspend-…. nil means that it was asked and did
// not refuse within a second. An agent that does not answer at all gives ErrSilent.
func (c *Client) Order(ctx context.Context, command string, args any) error {
	if err := c.Ping(ctx); err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	short, cancel := context.WithTimeout(ctx, refusalTime)
	defer cancel()
	err := c.Call(short, command, args, nil)
	if errors.Is(err, ErrSilent) {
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

// Address is one of an interface.
type Address struct {
	IP     string `json:"ip-address"`
	Type   string `json:"ip-address-type"` // "ipv4" or "ipv6"
	Prefix int    `json:"prefix"`
}

// Interfaces lists the guest's network interfaces.
func (c *Client) Interfaces(ctx context.Context) ([]Interface, error) {
	return Ask[[]Interface](ctx, c, "guest-network-get-interfaces", nil)
}

// The states of a guest's file systems.
const (
	Thawed = "thawed"
	Frozen = "frozen"
)

// Freeze writes out and freezes the guest's file systems, and returns how many. It ends with [Client.FreezeLimit],
// however long ctx lasts. After an error, Thaw: the guest may have frozen them all the same, late.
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
	n, err := Ask[int](limited, c, command, nil)
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		err = fmt.Errorf("%s: %w (%w)", command, ErrSilent, context.Cause(limited))
	}
	return n, err
}

// Thaw undoes Freeze and returns how many file systems it thawed. What is not frozen is no error. The agent answers
// only when an abandoned Freeze is complete, so repeat it after ErrSilent.
func (c *Client) Thaw(ctx context.Context) (int, error) {
	return Ask[int](ctx, c, "guest-fsfreeze-thaw", nil)
}

// Program is what Exec runs inside the guest.
type Program struct {
	Path  string   `json:"path"`
	Args  []string `json:"arg,omitempty"`
	Env   []string `json:"env,omitempty"` // NAME=value
	Input []byte   `json:"input-data,omitempty"`
	// Capture keeps what it prints for ExecStatus.
	Capture bool `json:"capture-output,omitempty"`
}

// ExecStatus is what became of a program.
type ExecStatus struct {
	Exited   bool `json:"exited"`
	ExitCode int  `json:"exitcode"`
	Signal   int  `json:"signal"` // 0 if no signal ended it
	// Out and Err are what it printed, if that was to be captured and it has ended; Cut and ErrCut say that the agent kept only a part.
	Out    []byte `json:"out-data"`
	Err    []byte `json:"err-data"`
	Cut    bool   `json:"out-truncated"`
	ErrCut bool   `json:"err-truncated"`
}

// Exec starts a program and returns its number inside the guest.
func (c *Client) Exec(ctx context.Context, p Program) (int, error) {
	r, err := Ask[struct {
		PID int `json:"pid"`
	}](ctx, c, "guest-exec", p)
	return r.PID, err
}

// ExecStatus asks what became of the program pid. An agent forgets one that has ended once it has told so.
func (c *Client) ExecStatus(ctx context.Context, pid int) (ExecStatus, error) {
	return Ask[ExecStatus](ctx, c, "guest-exec-status", map[string]int{"pid": pid})
}

// SetPassword sets the password of a user of the guest. With crypted it is in the form of crypt(3).
func (c *Client) SetPassword(ctx context.Context, user, password string, crypted bool) error {
	return c.Call(ctx, "guest-set-user-password", map[string]any{
		"username": user, "password": base64.StdEncoding.EncodeToString([]byte(password)), "crypted": crypted,
	}, nil)
}

// ReadFile returns at most limit bytes of a file inside the guest from offset on, and whether there is more. A guest that stops
// answering is given up soon, however long ctx lasts.
func (c *Client) ReadFile(ctx context.Context, path string, offset int64, limit int) (data []byte, more bool, err error) {
	handle, err := c.openFile(ctx, path, "r")
	if err != nil {
		return nil, false, err
	}
	defer func() { err = errors.Join(err, c.closeFile(ctx, handle)) }()
	if offset > 0 {
		if _, err := piece[any](ctx, c, "guest-file-seek", map[string]any{"handle": handle, "offset": offset, "whence": "set"}); err != nil {
			return nil, false, err
		}
	}
	for {
		r, err := piece[struct {
			Data []byte `json:"buf-b64"`
			EOF  bool   `json:"eof"`
		}](ctx, c, "guest-file-read", map[string]int{"handle": handle, "count": min(chunk, limit-len(data)+1)})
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

// WriteFile makes or replaces a file inside the guest, or with add writes to its end.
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
		r, err := piece[struct {
			Count int `json:"count"`
		}](ctx, c, "guest-file-write", map[string]any{"handle": handle, "buf-b64": data[:min(chunk, len(data))]})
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

// piece is Ask for a part of something longer: it has no more time than a call by itself.
func piece[T any](ctx context.Context, c *Client, command string, args any) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*DefaultTimeout) // others may be asking as well
	defer cancel()
	return Ask[T](ctx, c, command, args)
}

func (c *Client) openFile(ctx context.Context, path, mode string) (int, error) {
	return piece[int](ctx, c, "guest-file-open", map[string]string{"path": path, "mode": mode})
}

// closeFile also closes when ctx has ended: what is left open stays so until the agent ends.
func (c *Client) closeFile(ctx context.Context, handle int) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), DefaultTimeout)
	defer cancel()
	return c.Call(ctx, "guest-file-close", map[string]int{"handle": handle}, nil)
}
