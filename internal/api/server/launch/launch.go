// Package launch serves POST /sauh/launch, which creates and starts a guest from an image in one task. It completes a
// request with an ID, a node, a storage, a pool and a network, and hands it to agent/admin/launch on that node.
//
// Invariant: the guest passes the ordinary create route's checks as the caller before a task starts. Only two things
// are allowed beyond that route: fetching a catalog image, and an HA resource for the new guest. Start reading at
// [Handler.Routes].
package launch

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Admission runs the checks of the ordinary create routes; see guest.Admission.
type Admission interface {
	Admit(context.Context, rest.Sender, model.GuestKind, url.Values) (api.CreateGuestRequest, error)
	NeedsOtherID(err error) bool
}

// Handler serves launches.
type Handler struct {
	launcher  api.Launcher
	accounts  api.Access
	storages  api.Storages
	admission Admission
}

// New returns a handler that uses the given dependencies.
func New(launcher api.Launcher, accounts api.Access, storages api.Storages, admission Admission) *Handler {
	return &Handler{launcher: launcher, accounts: accounts, storages: storages, admission: admission}
}

const (
	maxWaitSeconds = 3600
	// An emulated VM takes minutes for its first boot.
	vmWait, containerWait = 15 * time.Minute, 2 * time.Minute
	// maxIDs bounds how many IDs are tried that still have volumes of earlier guests.
	maxIDs = 20
)

// Routes returns the routes that h serves. The second one is how a node passes a launch on to the chosen one.
func (h *Handler) Routes() []rest.Route {
	params := func(more ...rest.Param) []rest.Param {
		return append(more, rest.Required(rest.Text("image")), rest.OneOf("type", "qemu", "lxc"), rest.Text("name"),
			rest.VMID(), rest.Text("storage"), rest.Text("pool"), rest.Text("network"), rest.Integer("cores", 1, 8192),
			rest.Integer("memory", 16, 1<<30), rest.Number("disk"), rest.OneOf("bus", "virtio", "scsi", "sata"),
			rest.Secret(rest.Text("ssh-public-keys")), rest.Secret(rest.Text("password")), rest.Flag("ha"),
			rest.Flag("start"), rest.Flag("full"),
			rest.Integer("wait", 0, maxWaitSeconds), rest.Secret(rest.List("config")))
	}
	return []rest.Route{
		rest.Handle("POST /sauh/launch", h.launch, params(rest.Text("node"))...),
		rest.OnNode("POST /sauh/nodes/{node}/launch", h.launchHere, params()...),
	}
}

// launch chooses the node, and lets that node choose the rest.
func (h *Handler) launch(ctx context.Context, c *rest.Call) (any, error) {
	r, err := h.read(ctx, c)
	if err != nil {
		return nil, err
	}
	params := url.Values{"config": c.Args.List("config")}
	for name, value := range c.Args {
		if name != "config" && name != "node" {
			params.Set(name, value)
		}
	}
	node := c.Args["node"]
	if node == "" {
		if node, err = h.chooseNode(ctx, r); err != nil {
			return nil, err
		}
		params.Set("storage", r.storage)
		if _, given := r.config["net0"]; r.network != "" && !given {
			params.Set("network", r.network)
		}
	} else if err := model.ValidateNodeName(node); err != nil {
		return nil, rest.InvalidParam("node", "%q is not a node name", node)
	}
	var launched json.RawMessage
	err = r.send(ctx, http.MethodPost, "/sauh/nodes/"+node+"/launch", params, &launched)
	return launched, err
}

func (h *Handler) launchHere(ctx context.Context, c *rest.Call) (any, error) {
	r, err := h.read(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := h.chooseHere(ctx, r); err != nil {
		return nil, err
	}
	login := r.credentials()
	admitted, release, err := h.admit(ctx, r, login)
	if err != nil {
		return nil, err
	}
	// The create routes require Sys.Console, as Proxmox VE's do. A launch adds only a default resource for its own
	// guest, whose state the caller may change anyway by starting and stopping it.
	byPool := r.pool != "" && c.Caller.Has("/pool/"+r.pool, "VM.PowerMgmt")
	if admitted.HAManaged = c.Args.Bool("ha"); admitted.HAManaged && !byPool {
		err = c.Caller.Need("/vms/"+admitted.VMID.String(), "VM.PowerMgmt")
	}
	out := api.Launched{
		VMID: admitted.VMID, Type: r.kind.Type(), Node: c.Node, Storage: r.storage, Network: r.network, Pool: r.pool,
		User: login.user,
	}
	if login.generated {
		out.Password = login.password
	}
	if err == nil {
		out.UPID, err = h.launcher.Launch(ctx, api.Launch{
			Guest: admitted, Disk: r.disk, Storage: r.storage, DiskBytes: int64(r.diskGiB * (1 << 30)),
			Volume: r.volume, Image: r.image, Full: c.Args.Bool("full"), User: login.user, PasswordLogin: login.overSSH,
			Wait: r.wait(), Forward: forwardSSH(r.send, admitted.VMID), Done: release,
		})
	}
	if err != nil {
		release()
		return nil, err
	}
	return out, nil
}

// admit finds an ID with which the create route accepts the guest. The ID is reserved until release is called.
func (h *Handler) admit(
	ctx context.Context, r *request, login credentials,
) (admitted api.CreateGuestRequest, release func(), err error) {
	params := r.createParams(login)
	if r.Args.Has("vmid") {
		params.Set("vmid", r.Args["vmid"])
		admitted, err = h.admission.Admit(ctx, r.send, r.kind, params)
		return admitted, func() {}, err
	}
	for range maxIDs {
		var id model.VMID
		if id, release, err = h.launcher.ReserveID(ctx, r.memoryMiB); err != nil {
			break
		}
		params.Set("vmid", id.String())
		if admitted, err = h.admission.Admit(ctx, r.send, r.kind, params); err == nil {
			return admitted, release, nil
		}
		defer release() // hold the ID until admit returns, so that the next reservation skips it
		if !h.admission.NeedsOtherID(err) {
			break
		}
	}
	return admitted, nil, err
}

func (r *request) wait() time.Duration {
	switch {
	case r.Args.Has("wait"):
		return time.Duration(r.Args.Int("wait", 0)) * time.Second
	case r.kind == model.CT:
		return containerWait
	}
	return vmWait
}

// forwardSSH returns the function that adds a port forward through the ordinary route.
func forwardSSH(send rest.Sender, id model.VMID) func(context.Context) (string, int, error) {
	return func(ctx context.Context) (string, int, error) {
		var added api.PortForward
		params := url.Values{"vmid": {id.String()}, "guest-port": {"22"}, "protocol": {"tcp"}}
		if err := send(ctx, http.MethodPost, "/sauh/sdn/forwards", params, &added); err != nil {
			return "", 0, errors.New(rest.Explain(err))
		}
		return added.Address, added.Port, nil
	}
}
