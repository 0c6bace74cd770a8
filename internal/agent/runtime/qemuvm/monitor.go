package qemuvm

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

// MonitorsDeps are the dependencies of [Monitors].
type MonitorsDeps struct {
	Files     state.Guests
	Processes *guest.Table
	Locks     *guest.Locks
	Runtime   *Runtime
	Storages  *storages.Service
}

// Monitors gives users access to QEMU's monitor. It implements api.Monitor.
type Monitors struct{ MonitorsDeps }

// NewMonitors returns a new [Monitors]. It starts nothing.
func NewMonitors(d MonitorsDeps) *Monitors {
	return &Monitors{MonitorsDeps: d}
}

// monitorTimeout bounds a user's monitor command. Some commands dump the guest's memory.
const monitorTimeout = 2 * time.Minute

func (m *Monitors) proc(id model.VMID) (*VM, error) { return runningVM(m.Files, m.Processes, id) }

// runningVM returns a guest that belongs to this node and is running.
func runningVM(files state.Guests, processes *guest.Table, id model.VMID) (*VM, error) {
	if _, err := files.Own(id); err != nil {
		return nil, err
	}
	if err := processes.Unknown(id); err != nil {
		return nil, err
	}
	p := Of(processes.Get(id))
	if p == nil {
		return nil, model.Errorf(model.ErrBusy, "VM %s not running", id)
	}
	return p, nil
}

// SendKeys implements api.Monitor.
func (m *Monitors) SendKeys(ctx context.Context, id model.VMID, keys []string) error {
	p, err := m.proc(id)
	if err != nil {
		return err
	}
	type key struct {
		Type string `json:"type"`
		Data any    `json:"data"`
	}
	var all []key
	for _, k := range keys {
		if code, err := strconv.ParseUint(k, 0, 16); err == nil && strings.HasPrefix(k, "0x") {
			all = append(all, key{"number", code})
			continue
		}
		all = append(all, key{"qcode", k})
	}
	err = p.Execute(ctx, "send-key", map[string]any{"keys": all}, nil)
	if refusal, ok := errors.AsType[*qmp.Error](err); ok {
		return model.Invalidf("key",
			"QEMU does not recognize %s; use key names such as ret, f1 or ctrl-alt-delete (%s)",
			strings.Join(keys, "-"), refusal.Desc)
	}
	return err
}

// Screenshot implements api.Monitor.
func (m *Monitors) Screenshot(ctx context.Context, id model.VMID) ([]byte, error) {
	p, err := m.proc(id)
	if err != nil {
		return nil, err
	}
	return p.Screenshot(ctx)
}

// Monitor implements api.Monitor, using the VM's second QMP socket. A command that may change the guest takes its lock,
// so that it cannot disturb a migration.
func (m *Monitors) Monitor(ctx context.Context, id model.VMID, line string) (string, error) {
	p, err := m.proc(id)
	if err != nil {
		return "", err
	}
	switch verb, _, _ := strings.Cut(strings.TrimSpace(line), " "); {
	case verb == "":
		return "", model.Invalidf("command", "must not be empty; try help or info status")
	case strings.HasPrefix(verb, "migrate"):
		return "", model.Invalidf("command", "this command would bypass the cluster; use `sauh vm migrate %s`", id)
	case verb != "info" && verb != "help" && verb != "?":
		release, err := m.Locks.TryLock(id, "monitor command")
		if err != nil {
			return "", err
		}
		defer release()
		if err := guest.CheckNotMigrating(m.Files, id, p.Entry); err != nil {
			return "", err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, monitorTimeout)
	defer cancel()
	conn, err := qmp.Dial(ctx, p.Spec().SpareSocket())
	if err != nil {
		return "", model.Errorf(model.ErrUnavailable,
			"the monitor of guest %s is not responding; another client may be using it (%v)", id, err)
	}
	defer func() { _ = conn.Close() }()
	var output string
	err = conn.Execute(ctx, "human-monitor-command", map[string]string{"command-line": line}, &output)
	return output, err
}
