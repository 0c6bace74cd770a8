package qemuvm

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qga"
)

// GuestAgentsDeps are the dependencies of [GuestAgents].
type GuestAgentsDeps struct {
	Files     state.Guests
	Processes *guest.Table
	// LeaveStopped tells HA not to restart the guest, and then calls end; see lifecycle.Power.LeaveStopped.
	LeaveStopped func(ctx context.Context, id model.VMID, logf func(string, ...any), end func() error) error
	// BeginTrim lets a guest's discards reach its disks until end is called; see syncrep.Service.
	BeginTrim func(id model.VMID) (end func(), err error)
	Log       *slog.Logger
}

// GuestAgents talks to the guest agents of this node's guests. It implements api.GuestAgent. Each guest has one shared
// client, so calls are serialized per guest and independent between guests.
type GuestAgents struct{ GuestAgentsDeps }

// NewGuestAgents returns a new [GuestAgents]. It starts nothing.
func NewGuestAgents(d GuestAgentsDeps) *GuestAgents {
	return &GuestAgents{GuestAgentsDeps: d}
}

const (
	// agentFileTimeout bounds a whole file transfer, because a guest could respond to each chunk in time and never
	// finish.
	agentFileTimeout = 2 * time.Minute
	// syncTimeout is the timeout for commands that flush the guest's dirty pages.
	syncTimeout = time.Minute
)

// agentOf returns the client for a guest's agent after a successful ping. The error messages are Proxmox VE's.
func (g *GuestAgents) agentOf(ctx context.Context, id model.VMID) (*qga.Client, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	if !f.Config.Agent() {
		return nil, model.Errorf(model.ErrInvalid,
			"No QEMU guest agent configured; run `sauh vm set %s --set agent=1`, then stop and start the guest", id)
	}
	if err := g.Processes.Unknown(id); err != nil {
		return nil, err
	}
	p := Of(g.Processes.Get(id))
	switch {
	case p == nil:
		return nil, model.Errorf(model.ErrBusy, "VM %s is not running", id)
	case p.Agent == nil:
		return nil, model.Errorf(model.ErrUnavailable, "QEMU guest agent is not running: the guest was started "+
			"without an agent port; run `sauh vm reboot %s` to add it", id)
	}
	if err := p.Agent.Ping(ctx); err != nil {
		return nil, agentError(err)
	}
	return p.Agent, nil
}

// agentError converts err to Proxmox VE's message.
func agentError(err error) error {
	var refusal *qga.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &refusal):
		return model.Errorf(model.ErrInvalid, "Agent error: %s", refusal.Desc)
	case errors.Is(err, qga.ErrUnresponsive), errors.Is(err, model.ErrNotFound):
		return model.Errorf(model.ErrUnavailable, "QEMU guest agent is not running")
	}
	return err
}

// AgentCommand implements api.GuestAgent.
func (g *GuestAgents) AgentCommand(ctx context.Context, id model.VMID, command string) (json.RawMessage, error) {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return nil, err
	}
	answer, err := g.command(ctx, c, id, command)
	if refusal, ok := errors.AsType[*qga.Error](err); ok {
		return state.MustJSON(map[string]*qga.Error{"error": refusal}), nil
	}
	return answer, agentError(err)
}

// command implements AgentCommand for a responsive agent.
func (g *GuestAgents) command(
	ctx context.Context, c *qga.Client, id model.VMID, command string,
) (json.RawMessage, error) {
	limit := qga.DefaultTimeout
	switch command {
	case "ping":
		return json.RawMessage("{}"), nil // agentOf has just pinged it
	case "shutdown", "suspend-disk":
		logf := guest.LogTo(g.Log, id)
		return json.RawMessage("{}"), g.LeaveStopped(ctx, id, logf, func() error {
			return c.CallNoReply(ctx, "guest-"+command, nil)
		})
	case "suspend-ram", "suspend-hybrid":
		return json.RawMessage("{}"), c.CallNoReply(ctx, "guest-"+command, nil)
	case "fsfreeze-freeze", "fsfreeze-thaw":
		limit = syncTimeout
	case "fstrim":
		return g.trim(ctx, c, id)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return c.Query[json.RawMessage](ctx, "guest-"+command, nil)
}

// AgentExec implements api.GuestAgent.
func (g *GuestAgents) AgentExec(ctx context.Context, id model.VMID, argv []string, input []byte) (int, error) {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return 0, err
	}
	pid, err := c.Exec(ctx, qga.Program{Path: argv[0], Args: argv[1:], Input: input, Capture: true})
	return pid, agentError(err)
}

// AgentExecStatus implements api.GuestAgent.
func (g *GuestAgents) AgentExecStatus(ctx context.Context, id model.VMID, pid int) (api.ExecStatus, error) {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return api.ExecStatus{}, err
	}
	s, err := c.ExecStatus(ctx, pid)
	return api.ExecStatus{
		Exited: s.Exited, Code: s.ExitCode, Signal: s.Signal, Out: s.Out, Err: s.Err, OutTruncated: s.OutTruncated,
		ErrTruncated: s.ErrTruncated,
	}, agentError(err)
}

// AgentReadFile implements api.GuestAgent.
func (g *GuestAgents) AgentReadFile(
	ctx context.Context, id model.VMID, path string, offset int64, count int,
) ([]byte, bool, error) {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return nil, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, agentFileTimeout)
	defer cancel()
	data, more, err := c.ReadFile(ctx, path, offset, count)
	return data, more, agentError(err)
}

// AgentWriteFile implements api.GuestAgent.
func (g *GuestAgents) AgentWriteFile(ctx context.Context, id model.VMID, path string, data []byte, add bool) error {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, agentFileTimeout)
	defer cancel()
	return agentError(c.WriteFile(ctx, path, data, add))
}

// AgentSetPassword implements api.GuestAgent.
func (g *GuestAgents) AgentSetPassword(ctx context.Context, id model.VMID, user, password string, crypted bool) error {
	c, err := g.agentOf(ctx, id)
	if err != nil {
		return err
	}
	return agentError(c.SetPassword(ctx, user, password, crypted))
}
