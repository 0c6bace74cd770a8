package block

import (
	"context"
	"errors"
	"math"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Quorum describes a synchronously replicated disk, whose writes QEMU's quorum block driver also sends to an
// [nbd.Relay], the NBD server that forwards them to the replica. Its nodes are named by role: "both" is the quorum
// node, with the children "leg" (which leads to the local image) and "relay"; "top" is above it; and "park" is a null
// node that is the child of "leg" while the quorum is not in use. DESIGN.md shows the graph.
type Quorum struct {
	// Disk is the ID of the device, Object its QOM path, and Node the block node that it uses without replication.
	Disk, Object, Node string
	// Exported replaces Object in a storage daemon. It is the raw node of the export, which passes requests on.
	Exported string
	// CanPunchHoles says that the image can always zero a range without writing it. A FUSE export needs that for
	// discards.
	CanPunchHoles bool
}

// TopNodeName returns the node that a device uses instead of its image while the disk is replicated synchronously.
// Other filters go above it.
func TopNodeName(disk string) string { return Quorum{Disk: disk}.name("top") }

func (q Quorum) name(role string) string { return "sync-" + role + "-" + q.Disk }

func (q Quorum) raw(role, child string) map[string]any { return PassThrough(q.name(role), child) }

// PassThrough returns the options of a node that only passes requests on. A reopen can give it another child.
func PassThrough(name, child string) map[string]any {
	return map[string]any{"driver": "raw", "node-name": name, "file": child, "discard": "unmap"}
}

// Attach makes each write and flush of a disk also wait for the relay at socket. The guest keeps running. The disk must
// be detached, and after an error the caller detaches it.
func (m Monitor) Attach(ctx context.Context, q Quorum, socket string, size int64) error {
	if has, err := m.topNode(ctx, q); err != nil {
		return err
	} else if has != q.Node {
		return model.Errorf(model.ErrBusy, "disk %s is in use by another operation", q.Disk)
	}
	for _, options := range []map[string]any{
		q.raw("top", q.Node),
		{"driver": "null-co", "node-name": q.name("park"), "size": size},
		q.raw("leg", q.Node), // a raw node keeps the zero-write flags of its initial child
		{
			"driver": "nbd", "node-name": q.name("relay"), "discard": "unmap",
			"reconnect-delay": uint32(math.MaxUint32),
			"export":          nbd.RelayExport(q.Disk, size, q.CanPunchHoles),
			"server":          map[string]string{"type": "unix", "path": socket},
		},
	} {
		if err := m.AddNode(ctx, options); err != nil {
			return err
		}
	}
	if err := m.Reopen(ctx, q.raw("leg", q.name("park"))); err != nil {
		return err
	}
	err := m.AddNode(ctx, map[string]any{
		"driver": "quorum", "node-name": q.name("both"), "discard": "unmap", "vote-threshold": 2,
		"read-pattern": "fifo", "children": []string{q.name("leg"), q.name("relay")},
	})
	if err == nil {
		err = m.redirect(ctx, q, q.name("top"))
	}
	if err != nil {
		return err
	}
	return m.rewire(ctx, q, q.name("both"), q.Node)
}

// rewire changes the children of both raw nodes at one instant.
func (m Monitor) rewire(ctx context.Context, q Quorum, top, leg string) error {
	both := []any{q.raw("leg", leg), q.raw("top", top)}
	if top == q.Node {
		slices.Reverse(both)
	}
	return m.do(ctx, "blockdev-reopen", map[string]any{"options": both}, nil)
}

// DetachRelay undoes all or a part of Attach. The relay must acknowledge writes. The top node stays if another filter
// is above it. It is idempotent.
func (m Monitor) DetachRelay(ctx context.Context, q Quorum) error {
	all, err := m.Nodes(ctx)
	has := func(role string) bool {
		return slices.ContainsFunc(all, func(n Node) bool { return n.Name == q.name(role) })
	}
	if err != nil || !has("top") {
		return err
	}
	if has("both") {
		if err := m.rewire(ctx, q, q.Node, q.name("park")); err != nil {
			return err
		}
	}
	for _, role := range []string{"both", "relay", "leg", "park"} {
		if has(role) {
			if err := m.do(ctx, "blockdev-del", map[string]string{"node-name": q.name(role)}, nil); err != nil {
				return err
			}
		}
	}
	written, err := m.topNode(ctx, q)
	if err == nil && written == q.name("top") {
		err = m.redirect(ctx, q, q.Node)
	}
	if err != nil {
		return err
	}
	return m.RemoveNode(ctx, q.name("top"))
}

// topNode returns the node to which a disk's device or export sends its requests.
func (m Monitor) topNode(ctx context.Context, q Quorum) (string, error) {
	if q.Exported == "" {
		return m.drive(ctx, q.Object)
	}
	type named struct {
		Name string `json:"node-name"`
	}
	var all []struct {
		named
		Child named `json:"parent"`
	}
	err := m.do(ctx, "query-blockstats", map[string]bool{"query-nodes": true}, &all)
	for _, n := range all {
		if n.Name == q.Exported {
			return n.Child.Name, nil
		}
	}
	return "", err
}

// redirect changes the node that topNode returns.
func (m Monitor) redirect(ctx context.Context, q Quorum, node string) error {
	if q.Exported == "" {
		return m.SetDrive(ctx, q.Object, node)
	}
	return m.Reopen(ctx, PassThrough(q.Exported, node))
}

// drive returns the node of a device, or "" if the guest has ejected the device.
func (m Monitor) drive(ctx context.Context, object string) (node string, err error) {
	err = m.do(ctx, "qom-get", map[string]string{"path": object, "property": "drive"}, &node)
	if refusal := new(qmp.Error); errors.As(err, &refusal) && refusal.Class == "DeviceNotFound" {
		return "", nil
	}
	return node, err
}

// SetDrive gives a device another node, unless the guest has ejected it. It is idempotent.
func (m Monitor) SetDrive(ctx context.Context, object, node string) error {
	has, err := m.drive(ctx, object)
	if err != nil || has == "" || has == node { // QEMU would abort if the device is given the node that it has
		return err
	}
	return m.do(ctx, "qom-set", map[string]string{"path": object, "property": "drive", "value": node}, nil)
}

// Drain returns when the requests that were in flight on any disk are complete.
func (m Monitor) Drain(ctx context.Context) error { return m.Transaction(ctx, []Action{}...) }
