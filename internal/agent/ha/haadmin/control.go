package haadmin

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ManagerView is the cluster as this node's manager sees it.
type ManagerView struct {
	Node   string
	Params ha.Params
	View   func() ha.View
}

// Assessment returns the manager's current assessment of the cluster.
func (s ManagerView) Assessment() ha.Assessment { return s.assess(s.View()) }

func (s ManagerView) assess(v ha.View) ha.Assessment { return ha.Assess(s.Node, s.Params, v) }

// ServicesDeps are the dependencies of [Services].
type ServicesDeps struct {
	*guest.Resources
	Store  store.Store
	Roster state.Roster
	ManagerView
	// CheckRelocation returns an error if a guest must not be stopped for a start on the node.
	CheckRelocation func(ctx context.Context, id model.VMID, node string) error
}

// Services handles users' commands for HA resources. It implements api.HAServices.
type Services struct{ ServicesDeps }

// NewServices returns a new [Services]. It starts nothing.
func NewServices(d ServicesDeps) *Services {
	return &Services{ServicesDeps: d}
}

// NodesDeps are the dependencies of [Nodes].
type NodesDeps struct {
	Store  store.Store
	Roster state.Roster
	// Shutdown begins this node's graceful shutdown or reboot.
	Shutdown func(ctx context.Context, reboot bool) error
	// Drain is like Shutdown, but leaves the machine running, and returns when it may be powered off or rebooted.
	Drain func(ctx context.Context, reboot bool) error
	// RackChanged tells Ceph in which rack a node is.
	RackChanged func(ctx context.Context, node, rack string) error
}

// Nodes handles users' requests for nodes and for the whole cluster. It implements api.HANodes.
type Nodes struct{ NodesDeps }

// NewNodes returns a new [Nodes]. It starts nothing.
func NewNodes(d NodesDeps) *Nodes {
	return &Nodes{NodesDeps: d}
}

// Move implements api.HAServices. The manager checks the command again when it executes it.
func (h *Services) Move(ctx context.Context, sid, kind, node string) (api.HAMove, error) {
	r, err := h.Resource(sid)
	if err != nil {
		return api.HAMove{}, err
	}
	id, sid := r.VMID, r.SID()
	if _, err := h.Roster.Host(node); err != nil {
		return api.HAMove{}, err
	}
	out := api.HAMove{SID: sid, Node: node}
	assessment, c := h.Assessment(), ha.Command{Kind: ha.CommandKind(kind), Target: node}
	refusal, movedTogether := assessment.Refusal(id, c)
	if refusal != "" {
		for _, b := range assessment.Blocks(id, node) {
			cause := "resource-affinity"
			if b.ByNodes {
				cause = "node-affinity"
			}
			out.Blocking = append(out.Blocking, api.HABlocking{SID: b.SID, Cause: cause})
		}
		if len(out.Blocking) > 0 {
			return out, nil
		}
		return out, model.Errorf(model.ErrBusy, "%s cannot %s to %s: %s", sid, kind, node, refusal)
	}
	if assessment.Restarts(id, c.Kind) { // the guest's node repeats this check before it stops the guest
		if err := h.CheckRelocation(ctx, id, node); migration.IsRefusal(err, node, id) {
			return out, model.Errorf(model.ErrBusy, "%s cannot %s to %s, and keeps running: %v", sid, kind, node, err)
		}
	}
	out.With, out.WaitReason = movedTogether, assessment.Frozen(id)
	what := fmt.Sprintf("request that %s %s to %s", sid, kind, node)
	return out, state.EditRecord(ctx, h.Store, what, model.HACommandPrefix+sid, func([]byte) ([]byte, error) {
		return state.MustJSON(c), nil
	})
}

// StopService implements api.HAServices. It writes the requested state and the stop timeout in one transaction.
func (h *Services) StopService(ctx context.Context, sid string, timeout time.Duration) error {
	r, err := h.Resource(sid)
	if err != nil {
		return err
	}
	id, sid := r.VMID, r.SID()
	if h.Assessment().Disarmed(id) {
		return model.Errorf(model.ErrBusy,
			"HA cannot stop %s while it is disarmed; the guest would stop only when HA is rearmed", sid)
	}
	if err := h.CheckNotFailed(ctx, id); err != nil {
		return err
	}
	edit := resourcesEdit("stop "+sid, "", func(f *pveconf.SectionFile) error {
		i, err := findSection(*f, sid)
		if err != nil {
			return err
		}
		return state.ApplyEdit(&f.Sections[i], api.Edit{Set: map[string]string{"state": "stopped"}},
			pveconf.HAResourceFromSection)
	})
	command := state.MustJSON(ha.Command{Kind: ha.CommandStop, TimeoutSeconds: int(timeout / time.Second)})
	return state.EditSectionsAnd(ctx, h.Store, edit, model.HACommandPrefix+sid, command)
}

// editRequest edits a node's ha.NodeRequest, and deletes the record if it becomes empty.
func (h *Nodes) editRequest(ctx context.Context, what, node string, change func(*ha.NodeRequest)) error {
	if _, err := h.Roster.Node(node); err != nil {
		return err
	}
	return state.EditRecord(ctx, h.Store, what, model.HARequestPrefix+node, func(old []byte) ([]byte, error) {
		var r ha.NodeRequest
		if len(old) > 0 {
			if err := json.Unmarshal(old, &r); err != nil {
				return nil, fmt.Errorf("%s: read the record: %w", what, err)
			}
		}
		change(&r)
		if r == (ha.NodeRequest{}) {
			return nil, nil
		}
		return state.MustJSON(r), nil
	})
}

// Maintenance implements api.HANodes.
func (h *Nodes) Maintenance(ctx context.Context, node string, on bool) error {
	what := "disable maintenance mode on " + node
	if on {
		what = "put " + node + " into maintenance mode"
	}
	return h.editRequest(ctx, what, node, func(r *ha.NodeRequest) { r.Maintenance = on })
}

// Disarm implements api.HANodes.
func (h *Nodes) Disarm(ctx context.Context, d api.HADisarm) error {
	mode, until := ha.Disarm(d.Mode), int64(0)
	if mode != ha.DisarmFreeze && mode != ha.DisarmIgnore {
		return model.Invalidf("mode", "%q is not a valid mode; use freeze or ignore", d.Mode)
	}
	now := time.Now()
	if d.For > 0 {
		until = now.Add(d.For).Unix()
	}
	if d.Node != "" {
		return h.editRequest(ctx, "disarm "+d.Node, d.Node, func(r *ha.NodeRequest) {
			r.Disarm, r.Until, r.Since = mode, until, now.Unix()
		})
	}
	return state.EditRecord(ctx, h.Store, "disarm the cluster", model.HAModeKey, func([]byte) ([]byte, error) {
		return state.MustJSON(ha.Mode{Disarm: mode, Until: until, Since: now.Unix()}), nil
	})
}

// Arm implements api.HANodes.
func (h *Nodes) Arm(ctx context.Context, node string) error {
	if node != "" {
		return h.editRequest(ctx, "arm "+node, node, func(r *ha.NodeRequest) {
			r.Disarm, r.Until, r.Since = ha.Armed, 0, 0
		})
	}
	return state.EditRecord(ctx, h.Store, "arm the cluster", model.HAModeKey,
		func([]byte) ([]byte, error) { return nil, nil })
}

// maxLabel bounds the name of a rack or a site.
const maxLabel = 63

// IsLabel reports whether s can name a rack or a site.
func IsLabel(s string) bool {
	invalid := func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("-_.", r)
	}
	return len(s) <= maxLabel && !strings.ContainsFunc(s, invalid)
}

// Label implements api.HANodes. Rules that conflict because of the new labels lose their effect, and HAStatus reports
// them.
func (h *Nodes) Label(ctx context.Context, node string, rack, site *string) error {
	for param, label := range map[string]*string{"rack": rack, "site": site} {
		if label != nil && !IsLabel(*label) {
			return model.Invalidf(param,
				"%q is not a valid %s name; use letters, digits, '-', '_' and '.' (at most %d characters)",
				*label, param, maxLabel)
		}
	}
	if _, err := h.Roster.Node(node); err != nil {
		return err
	}
	if rack != nil {
		if err := h.RackChanged(ctx, node, *rack); err != nil {
			return fmt.Errorf("the label was not changed because the rack could not be set in Ceph: %w", err)
		}
	}
	return state.EditRecord(ctx, h.Store, "label "+node, model.NodePrefix+node, func(old []byte) ([]byte, error) {
		var n model.Node
		if err := json.Unmarshal(old, &n); err != nil {
			return nil, fmt.Errorf("label %s: read the node record: %w", node, err)
		}
		if rack != nil {
			n.Rack = *rack
		}
		if site != nil {
			n.Site = *site
		}
		return state.MustJSON(n), nil
	})
}

// ShutdownNode implements api.HANodes.
func (h *Nodes) ShutdownNode(ctx context.Context, reboot bool) error {
	return h.Shutdown(ctx, reboot)
}

// DrainNode implements api.HANodes.
func (h *Nodes) DrainNode(ctx context.Context, reboot bool) error {
	return h.Drain(ctx, reboot)
}

// commandOf describes a resource's pending command, or returns "".
func commandOf(s storecache.Snapshot, sid string) string {
	c, err := storecache.Get[ha.Command](s, model.HACommandPrefix+sid)
	switch {
	case err != nil || c.Revision == 0:
		return ""
	case c.Value.Kind == ha.CommandStop:
		return fmt.Sprintf("stop within %d s", c.Value.TimeoutSeconds)
	}
	return string(c.Value.Kind) + " to " + c.Value.Target
}
