// Package fence confirms, before a node's lease expires, that the node is powered off or blocklisted by its storage. It
// runs the node's methods from ha/fence.cfg concurrently, and the first proof wins.
//
// core/ha and the agent decide when to query or fence a node and what happens next. core/fence decides what counts as a
// proof. Recovery after the lease expires does not depend on this package.
//
// Invariant: any uncertain outcome yields no proof. DESIGN.md explains why a faulty BMC is no worse than waiting for
// the lease. Start reading at [Set].
package fence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/host/wait"
)

// Fencer is a driver that establishes that a node's guests cannot write. Its methods honor their context and may be
// called concurrently. They return evidence, which core/fence must still accept as a proof.
type Fencer interface {
	// Query reads the current state without changing it.
	Query(ctx context.Context) (fence.Evidence, error)
	// Fence powers the node off or blocklists it, and returns once that is verified. It is idempotent. It returns
	// fence.ErrWrongMachine or fence.ErrUnidentified if the BMC cannot be matched to the node.
	Fence(ctx context.Context) (fence.Evidence, error)
	// Test checks as much as possible without harming the running node.
	Test(ctx context.Context) error
}

// BMC controls a machine's power through its baseboard management controller. ipmi.Client and redfish.Client implement
// it.
type BMC interface {
	// Status reads the power state and the system UUID.
	Status(ctx context.Context) (fence.Reading, error)
	// PowerOff calls identify with the system UUID, and sends the power-off command if that returns nil. Otherwise it
	// returns the error from identify.
	PowerOff(ctx context.Context, identify func(uuid string) error) error
}

const (
	// pollInterval is the interval between readings while the power is still on. Most BMCs take one to five seconds to
	// power off.
	pollInterval = 200 * time.Millisecond
	// resendInterval is the time after which an ineffective power-off command is repeated, because some BMCs drop
	// commands.
	resendInterval = 3 * time.Second
)

// power is a Fencer that uses a BMC.
type power struct {
	bmc    BMC
	method fence.Method
}

// Power returns a Fencer that uses bmc.
func Power(bmc BMC, m fence.Method) Fencer { return power{bmc, m} }

// Query reads the power state once. If it is off, Query keeps reading until that is verified.
func (p power) Query(ctx context.Context) (fence.Evidence, error) {
	var ev fence.Evidence
	for {
		r, err := p.bmc.Status(ctx)
		if err != nil {
			return ev, err
		}
		ev.Readings = append(ev.Readings, r)
		if p.conclusive(ev) || r.Power != fence.Off {
			return ev, nil
		}
		if !wait.Sleep(ctx, p.method.RequiredOffTime()) {
			return ev, context.Cause(ctx)
		}
	}
}

// conclusive reports whether further readings could no longer change the verdict.
func (p power) conclusive(ev fence.Evidence) bool {
	last := ev.Readings[len(ev.Readings)-1]
	return p.method.Identify(last.UUID) != nil || fence.Verified(p.method, ev.Readings)
}

// Fence sends the power-off command and polls until the off state is verified or ctx is done. Failed readings are
// retried, because BMCs often fail while they switch the power.
func (p power) Fence(ctx context.Context) (fence.Evidence, error) {
	var ev fence.Evidence
	for {
		if err := p.bmc.PowerOff(ctx, p.method.Identify); err != nil {
			return ev, err
		}
		conclusive, err := p.poll(ctx, &ev)
		if conclusive || err != nil {
			return ev, err
		}
	}
}

// poll reads the power state until the evidence is conclusive or the command is due to be repeated.
func (p power) poll(ctx context.Context, ev *fence.Evidence) (conclusive bool, err error) {
	resend, cancel := context.WithTimeout(ctx, resendInterval)
	defer cancel()
	for {
		r, err := p.bmc.Status(ctx)
		delay := pollInterval
		if err == nil {
			ev.Readings = append(ev.Readings, r)
			if p.conclusive(*ev) {
				return true, nil
			}
		}
		if r.Power == fence.Off {
			delay = p.method.RequiredOffTime()
		} else if resend.Err() != nil {
			return false, context.Cause(ctx)
		}
		if !wait.Sleep(ctx, delay) {
			return false, errors.Join(context.Cause(ctx), err)
		}
	}
}

// Test reads the power state once, and checks that the BMC belongs to the node and reports it as on.
func (p power) Test(ctx context.Context) error {
	r, err := p.bmc.Status(ctx)
	if err != nil {
		return err
	}
	if err := p.method.Identify(r.UUID); err != nil {
		return err
	}
	if r.Power != fence.On {
		return fmt.Errorf("the BMC reports the power of %s as %s although the node is running: the BMC is unreliable",
			p.method.Node, r.Power)
	}
	return nil
}
