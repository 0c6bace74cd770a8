// Package bmc simulates a BMC with injectable faults, and serves it over Redfish. The lab (Sauh's simulated cluster)
// gives one to each node, and internal/ha/fence tests its drivers against it.
//
// It is not production code: it trusts anyone with the password and keeps no state across restarts. Invariant: an
// accepted command is carried out even if the client disconnects. Start reading at [Controller], which is independent
// of the protocol, and [Redfish].
package bmc

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Machine is the machine whose power a BMC controls.
type Machine interface {
	// On reports whether the machine has power.
	On() bool
	// PowerOff and PowerOn return once the power state has changed.
	PowerOff(ctx context.Context) error
	PowerOn(ctx context.Context) error
	// UUID returns the system UUID.
	UUID() string
}

// Fault is an injected BMC fault.
type Fault string

// The faults of a BMC.
const (
	Healthy Fault = "none"
	Hang    Fault = "hang"  // accepts connections but never responds
	Lie     Fault = "lie"   // reports off and ignores commands
	Wrong   Fault = "wrong" // identifies and controls another machine
	Dead    Fault = "dead"  // has no power and does not respond
	Tied    Fault = "tied"  // loses power together with its machine
	Late    Fault = "late"  // delays each response by LateBy
	Early   Fault = "early" // reports off right after the command, EarlyBy before the power goes off
)

// LateBy and EarlyBy are the delays of the faults Late and Early.
const (
	LateBy  = 3 * time.Second
	EarlyBy = time.Second
)

// ParseFault parses the name of a fault.
func ParseFault(s string) (Fault, error) {
	for _, f := range []Fault{Healthy, Hang, Lie, Wrong, Dead, Tied, Late, Early} {
		if string(f) == s {
			return f, nil
		}
	}
	return "", model.Invalidf("fault", "unknown BMC fault %q: use hang, lie, wrong, dead, tied, late, early or none", s)
}

// Command is a power command, named as Redfish's ResetType.
type Command string

// The supported commands.
const (
	PowerOn      Command = "On"
	ForceOff     Command = "ForceOff"
	ForceRestart Command = "ForceRestart"
)

// Controller is the protocol-independent part of a BMC. It reports and changes its machine's power state, subject to
// the injected fault. It is safe for concurrent use once its fields are set.
type Controller struct {
	// Machine is the BMC's own machine. Other is used with the fault Wrong.
	Machine, Other Machine

	mu           sync.Mutex
	fault        Fault // guarded by mu
	offRequested bool  // for Early: a power-off was requested; guarded by mu
}

// SetFault injects or clears a fault.
func (c *Controller) SetFault(f Fault) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault, c.offRequested = f, false
}

// Fault returns the current fault.
func (c *Controller) Fault() Fault {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fault == "" {
		return Healthy
	}
	return c.fault
}

// Unpowered reports whether the BMC itself has no power.
func (c *Controller) Unpowered() bool {
	f := c.Fault()
	return f == Dead || f == Tied && !c.Machine.On()
}

// machine returns the machine that the BMC is cabled to.
func (c *Controller) machine() Machine {
	if c.Fault() == Wrong && c.Other != nil {
		return c.Other
	}
	return c.Machine
}

// UUID returns the system UUID that the BMC reports.
func (c *Controller) UUID() string { return c.machine().UUID() }

// On returns the power state that the BMC reports.
func (c *Controller) On() bool {
	c.mu.Lock()
	lies := c.fault == Lie || c.fault == Early && c.offRequested
	c.mu.Unlock()
	return !lies && c.machine().On()
}

// Switch carries out a command and returns when it is done. It calls ack once, when the BMC acknowledges the command;
// with some faults, that is long before it takes effect. It returns model.ErrInvalid for an unknown command.
func (c *Controller) Switch(ctx context.Context, o Command, ack func()) error {
	c.mu.Lock()
	fault := c.fault
	c.offRequested = o == ForceOff
	c.mu.Unlock()
	if fault == Lie {
		ack()
		return nil
	}
	if fault == Early {
		ack()
		if !wait.Sleep(ctx, EarlyBy) {
			return ctx.Err()
		}
	}
	err := execute(ctx, c.machine(), o)
	if err == nil && fault != Early {
		ack()
	}
	return err
}

func execute(ctx context.Context, m Machine, o Command) error {
	switch o {
	case PowerOn:
		return m.PowerOn(ctx)
	case ForceOff:
		return m.PowerOff(ctx)
	case ForceRestart:
		if err := m.PowerOff(ctx); err != nil {
			return err
		}
		return m.PowerOn(ctx)
	}
	return model.Invalidf("ResetType", "unsupported BMC command %q", o)
}
