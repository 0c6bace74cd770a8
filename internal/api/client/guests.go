package client

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Guests lists all guests in the cluster.
func (c *Client) Guests(ctx context.Context) (list []model.Guest, err error) {
	return list, c.get(ctx, "/sauh/guests", nil, &list)
}

// Guest finds a guest on any node, or returns model.ErrNotFound.
func (c *Client) Guest(ctx context.Context, id model.VMID) (model.Guest, error) {
	list, err := c.Guests(ctx)
	if err != nil {
		return model.Guest{}, err
	}
	for _, g := range list {
		if g.VMID == id {
			return g, nil
		}
	}
	orphans, _ := c.Orphans(ctx) // the user may not be allowed to list them
	if slices.ContainsFunc(orphans, func(o api.OrphanedGuest) bool { return o.VMID == id }) {
		return model.Guest{}, model.OrphanedError(id)
	}
	return model.Guest{}, model.Errorf(model.ErrNotFound, "guest %d does not exist; run '%s list' to list guests",
		id, c.kind.Command())
}

// GuestStatus is the state of a guest as its node sees it.
type GuestStatus struct {
	VMID      model.VMID `json:"vmid"`
	Name      string     `json:"name,omitempty"`
	Node      string     `json:"node"`
	Status    string     `json:"status"`
	QMPStatus string     `json:"qmpstatus,omitempty"`
	Lock      string     `json:"lock,omitempty"`
	PID       int        `json:"pid,omitempty"`
	CPUs      int        `json:"cpus"`
	MaxMemory int64      `json:"maxmem"`            // bytes
	Balloon   int64      `json:"balloon,omitempty"` // bytes that the balloon leaves to the guest; 0 if not reported
	Uptime    int64      `json:"uptime"`            // seconds
	Tags      string     `json:"tags,omitempty"`
	// Usage: the busy fraction of the vCPUs (0 to 1), memory in bytes, and disk and network bytes since the process
	// started.
	CPU       float64 `json:"cpu"`
	Memory    int64   `json:"mem"`
	DiskRead  int64   `json:"diskread"`
	DiskWrite int64   `json:"diskwrite"`
	NetIn     int64   `json:"netin"`
	NetOut    int64   `json:"netout"`
	Frozen    int     `json:"frozen,omitempty"` // 1 while the guard (the self-fencing daemon) has frozen it
	// A container's root file system and swap, in bytes.
	Disk    int64 `json:"disk,omitempty"`
	Swap    int64 `json:"swap,omitempty"`
	MaxSwap int64 `json:"maxswap,omitempty"`
	HA      struct {
		Managed int    `json:"managed"`
		State   string `json:"state,omitempty"`
	} `json:"ha"`
}

// GuestStatus asks a guest's node for its state.
func (c *Client) GuestStatus(ctx context.Context, node string, id model.VMID) (st GuestStatus, err error) {
	err = c.get(ctx, c.guestPath(node, id)+"/status/current", nil, &st)
	st.Node = node
	return st, err
}

func (c *Client) guestPath(node string, id model.VMID) string {
	return "/nodes/" + esc(node) + "/" + c.kind.Type() + "/" + id.String()
}

// For returns a client whose methods address guests of one kind. It shares c's connections. A new client addresses VMs.
func (c *Client) For(kind model.GuestKind) *Client {
	view := *c
	view.kind = kind
	return &view
}

// byKind picks the name that the API uses for the client's kind of guest.
func (c *Client) byKind(vm, ct string) string {
	if c.kind == model.CT {
		return ct
	}
	return vm
}

// CreateGuest starts a task on node that creates a guest from Proxmox VE configuration keys.
func (c *Client) CreateGuest(ctx context.Context, node string, r api.CreateGuestRequest) (upid string, err error) {
	v := url.Values{"vmid": {r.VMID.String()}}
	for k, val := range r.Params {
		v.Set(k, val)
	}
	if r.Start {
		v.Set("start", "1")
	}
	if r.HAManaged {
		v.Set("ha-managed", "1")
	}
	if r.Pool != "" {
		v.Set("pool", r.Pool)
	}
	kind := c.kind
	if s := r.Container; s != nil {
		kind = model.CT
		maps.Copy(v, values("ostemplate", s.Template, "storage", s.Storage, "password", s.Password,
			"ssh-public-keys", s.SSHKeys, "ignore-unpack-errors", boolParam(s.IgnoreUnpackErrors), "format", r.Format))
	}
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/"+kind.Type(), v, &upid)
}

// DestroyGuest deletes a guest and its volumes. purge also removes it from HA, and unreferenced deletes its volumes
// that are missing from its configuration.
func (c *Client) DestroyGuest(
	ctx context.Context, node string, id model.VMID, purge, unreferenced bool,
) (upid string, err error) {
	return c.Destroy(ctx, node, id, api.DestroyRequest{Purge: purge, Unreferenced: unreferenced})
}

// Destroy deletes a guest with the options in r. Only containers support Force.
func (c *Client) Destroy(
	ctx context.Context, node string, id model.VMID, r api.DestroyRequest,
) (upid string, err error) {
	v := values("purge", boolParam(r.Purge), "destroy-unreferenced-disks", boolParam(r.Unreferenced), "skiplock",
		boolParam(r.SkipLock),
		"force", boolParam(r.Force))
	return upid, c.del(ctx, c.guestPath(node, id), v, &upid)
}

// MigrateGuest migrates a guest to target, live if online is set.
func (c *Client) MigrateGuest(
	ctx context.Context, node string, id model.VMID, target string, online bool,
) (upid string, err error) {
	return c.Migrate(ctx, node, id, api.MigrateRequest{Target: target, Online: online})
}

// Migrate migrates a guest with the options in r.
func (c *Client) Migrate(
	ctx context.Context, node string, id model.VMID, r api.MigrateRequest,
) (upid string, err error) {
	v := r.Values()
	if c.kind == model.CT && r.TargetStorage != "" {
		v.Del("targetstorage")
		v.Set("target-storage", r.TargetStorage)
	}
	return upid, c.post(ctx, c.guestPath(node, id)+"/migrate", v, &upid)
}

// Console connects to a VM's serial port or a container's console. ctx bounds only the connection attempt. The caller
// closes the port, which unblocks a pending read. Reads return io.EOF once the guest's side is closed.
func (c *Client) Console(ctx context.Context, node string, id model.VMID) (io.ReadWriteCloser, error) {
	return c.SerialPort(ctx, node, id, "serial0")
}

// SerialPort is [Client.Console] for any of the ports serial0 to serial3.
func (c *Client) SerialPort(ctx context.Context, node string, id model.VMID, port string) (io.ReadWriteCloser, error) {
	target := c.base + api.Prefix + "/sauh" + c.guestPath(node, id) + "/console"
	if port != "serial0" { // a container's console has no such parameter
		target += "?" + values("serial", port).Encode()
	}
	ws, err := c.dial(ctx, target)
	if err != nil {
		return nil, err
	}
	ws.SetReadLimit(-1)
	return console{websocket.NetConn(context.WithoutCancel(ctx), ws, websocket.MessageBinary), ws}, nil
}

func (c *Client) dial(ctx context.Context, target string) (*websocket.Conn, error) {
	ws, resp, err := websocket.Dial(ctx, target, //nolint:bodyclose // the websocket owns it
		&websocket.DialOptions{HTTPClient: c.http, Subprotocols: []string{"binary"}})
	if err != nil {
		if resp != nil && resp.StatusCode >= http.StatusBadRequest {
			b, _ := io.ReadAll(resp.Body) // on error, the status line suffices
			return nil, responseError(resp, b)
		}
		return nil, c.connError(ctx, err)
	}
	return ws, nil
}

// console maps any close frame from the peer to io.EOF, and sends its own on Close. NetConn's Close cancels the pending
// read first, which can break the connection before the frame is sent.
type console struct {
	io.ReadWriter
	ws *websocket.Conn
}

// Close waits at most a few seconds for the peer.
func (c console) Close() error { return c.ws.Close(websocket.StatusNormalClosure, "") }

func (c console) Read(p []byte) (int, error) {
	n, err := c.ReadWriter.Read(p)
	if _, ok := errors.AsType[websocket.CloseError](err); ok {
		err = io.EOF
	}
	return n, err
}
