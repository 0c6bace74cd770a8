// Package block controls the block jobs, dirty bitmaps and NBD server of a QEMU process or a storage daemon. No other
// package sends those commands.
//
// It keeps no state: everything is in QEMU, so a restarted agent (Sauh's per-node service) can continue or clean up. It
// does not decide which operation may use a disk; agent/protocol/arbiter does.
//
// Invariant: a mirror that becomes ready has every write of the guest, on every QEMU version. Start reading with
// [Monitor.StartMirrors].
package block

import (
	"context"
	"errors"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// commandTimeout bounds one command. QEMU responds within milliseconds unless it waits for a storage.
	commandTimeout = 10 * time.Second
	// pollInterval is short because a guest may be paused until the awaited state is reached.
	pollInterval = 2 * time.Millisecond
)

// Executor sends QMP commands.
type Executor interface {
	Execute(ctx context.Context, command string, args, out any) error
}

// Monitor is the block layer of one process.
type Monitor struct{ qemu Executor }

// Of returns the block layer of a process.
func Of(qemu Executor) Monitor { return Monitor{qemu} }

func (m Monitor) do(ctx context.Context, command string, args, out any) error {
	ctx, cancel := qmp.CommandContext(ctx, commandTimeout)
	defer cancel()
	return m.qemu.Execute(ctx, command, args, out)
}

// doIgnoringRefusal runs a cleanup command, and ignores the error that QEMU returns if there is nothing to clean up.
func (m Monitor) doIgnoringRefusal(ctx context.Context, command string, args any) error {
	if err := m.do(ctx, command, args, nil); !isQMPError(err) {
		return err
	}
	return nil
}

func isQMPError(err error) bool {
	var refusal *qmp.Error
	return errors.As(err, &refusal)
}

// Node is a node of the block graph.
type Node struct {
	Name string `json:"node-name"`
	// Bitmaps has the newest first.
	Bitmaps []BitmapInfo `json:"dirty-bitmaps"`
	Image   struct {
		Size int64 `json:"virtual-size"` // bytes
	} `json:"image"`
}

// Nodes lists all nodes.
func (m Monitor) Nodes(ctx context.Context) (all []Node, err error) {
	err = m.do(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &all)
	return all, err
}

// Size returns the size of a node in bytes. Errors: model.ErrInvalid if there is no such node.
func (m Monitor) Size(ctx context.Context, node string) (int64, error) {
	all, err := m.Nodes(ctx)
	if err != nil {
		return 0, err
	}
	for _, n := range all {
		if n.Name == node {
			return n.Image.Size, nil
		}
	}
	return 0, model.Errorf(model.ErrInvalid, "QEMU has no block node %s", node)
}

// AddNode creates a node that opens no file by name, unless the process may do that itself.
func (m Monitor) AddNode(ctx context.Context, options map[string]any) error {
	return m.do(ctx, "blockdev-add", options, nil)
}

// Reopen changes the options of a node. Options that are left out return to their defaults.
func (m Monitor) Reopen(ctx context.Context, options map[string]any) error {
	return m.do(ctx, "blockdev-reopen", map[string]any{"options": []any{options}}, nil)
}

// RemoveNode removes a node. One that is missing or still in use is not an error.
func (m Monitor) RemoveNode(ctx context.Context, node string) error {
	return m.doIgnoringRefusal(ctx, "blockdev-del", map[string]string{"node-name": node})
}

// RemoveNodes is RemoveNode for all nodes whose names have a prefix.
func (m Monitor) RemoveNodes(ctx context.Context, prefix string) error {
	all, err := m.Nodes(ctx)
	for _, n := range all {
		if err == nil && strings.HasPrefix(n.Name, prefix) {
			err = m.RemoveNode(ctx, n.Name)
		}
	}
	return err
}
