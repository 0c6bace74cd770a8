package rest

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/schema"
	"sauh.dev/sauh/internal/core/sdn"
)

// Pattern returns the route as the schema names it: "GET /nodes/{node}/qemu".
func (rt Route) Pattern() string {
	return rt.Method + " /" + strings.ReplaceAll(joinPath(rt.segments), "...}", "}")
}

// Permission is what a route requires of the user.
type Permission struct {
	Check access.Check
	// noToken refuses API tokens, regardless of their privileges.
	noToken bool
}

// permissionOf returns override or, if that is nil, Proxmox VE's permission check for a method. m is nil for Sauh's own
// routes.
func permissionOf(m *schema.Method, override access.Check) Permission {
	p := Permission{Check: override, noToken: m != nil && m.NoToken}
	switch {
	case override != nil:
	case m == nil:
		p.Check = access.RootOnly{}
	default:
		var err error
		if p.Check, err = access.ParseCheck([]byte(m.Permissions)); err != nil {
			panic(m.Name + ": " + err.Error()) // the schema is generated, and a test builds all routes
		}
	}
	return p
}

// allow returns nil if the caller may send this request.
func (rt *Route) allow(c *Call) error {
	if c.Caller == nil {
		return access.Allow(rt.Permission.Check, nil, c.Args)
	}
	check := rt.Permission.Check
	_, _, isToken := access.SplitToken(c.Caller.ID())
	// Anybody who could create a token or set a password for root would be root.
	modifiesRoot := c.Args["userid"] == access.Root && rt.Method != http.MethodGet
	if isToken && rt.Permission.noToken || c.Args.Bool("skiplock") || modifiesRoot {
		check = access.RootOnly{}
	}
	params := maps.Clone(c.Args)
	if _, onNode := params["node"]; onNode {
		params["node"] = c.Node // the request may have named localhost
	}
	if err := access.Allow(check, c.Caller, params); err != nil || rt.Condition == nil || c.Caller.ID() == access.Root {
		return err
	}
	return rt.Condition(c)
}

// guestNotFound returns the error message by which clients recognize a missing guest.
func guestNotFound(c *Call) error {
	return NotFoundf("Configuration file '%s' does not exist", c.Kind.ConfigPath(c.Node, c.Args.VMID()))
}

// OwnerCheck returns the ID of the guest that the request names, or an error if the guest is not on this node.
type OwnerCheck func(ctx context.Context, c *Call) (model.VMID, error)

// NewOwnerCheck returns a check that reports a guest on another node, or of another kind than the path's, like one
// that does not exist.
func NewOwnerCheck(guests api.Guests, peers api.Peers) OwnerCheck {
	return func(ctx context.Context, c *Call) (model.VMID, error) {
		id := c.Args.VMID()
		owner, err := guests.Owner(ctx, id)
		if errors.Is(err, model.ErrNotFound) {
			return id, guestNotFound(c)
		}
		if err != nil {
			return id, err
		}
		if peers != nil && owner != peers.LocalNode() || c.Kind != "" && c.Kind != guests.Kind(id) {
			return id, guestNotFound(c)
		}
		return id, nil
	}
}

// StartedTask reports whether the user, or one of the user's tokens, started the task. A deleted user of the
// same name does not count.
func StartedTask(caller *access.Privileges, upid string) bool {
	by := model.UserOfTask(upid)
	owner, _, _ := access.SplitToken(by)
	return by != "" && (by == caller.ID() || owner == caller.ID()) && model.TimeOfTask(upid) >= caller.Since()
}

// GuestPath returns the ACL path of the guest that the request names.
func GuestPath(c *Call) string { return "/vms/" + c.Args.VMID().String() }

// EnterPrivilege allows running commands in a container and copying its files, as its root. The guest agent's file
// privileges do not: PVEVMUser has them, and unlike a VM, a container cannot opt out by running no agent.
const EnterPrivilege = "VM.GuestAgent.Unrestricted"

// LocalBridges is the ACL path above the bridges that guests can be attached to.
const LocalBridges = "/sdn/zones/localnetwork"

// BridgePath returns the ACL path of what a NIC is connected to: a VNet in its zone, or else a node's own bridge.
func (c *Call) BridgePath(bridge string) string {
	if networks := c.server.cfg.Networks; networks != nil {
		if n, ok := networks.Applied().Network(bridge); ok {
			return sdn.ACLPath(n.Zone, n.Name)
		}
	}
	return strings.TrimSuffix(LocalBridges+"/"+bridge, "/")
}
