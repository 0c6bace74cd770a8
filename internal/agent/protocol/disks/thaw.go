package disks

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/vm/qga"
)

// Thawer is a [Process] whose thaw can be retried in the background, without the guest's lock. A guest agent answers
// only when an abandoned freeze is complete, which can take an hour, and the file systems are frozen from then on.
type Thawer interface {
	// ThawLater arranges for the thaw to be retried until the guest agent responds, even after a restart of the node's
	// agent (the Sauh daemon) or on another node. It reports whether the request is in the store (etcd); if not, only
	// this process knows of it.
	ThawLater(ctx context.Context) (recorded bool)
	// SuspendThaws keeps those retries from undoing a new freeze, until resume is called.
	SuspendThaws() (resume func())
}

const (
	// thawTimeout is how long an operation waits for a thaw, which takes milliseconds unless the guest runs hooks.
	thawTimeout = 20 * time.Second
	// cancelledThawTimeout is how long an operation still waits for a thaw after it was cancelled.
	cancelledThawTimeout = 2 * time.Second
)

func thawerOf(p Process) (Thawer, bool) {
	if m, ok := p.(machine); ok {
		p = m.Process
	}
	t, ok := p.(Thawer)
	return t, ok
}

// suspendThaws is called before a freeze, and resume after its thaw.
func suspendThaws(p Process) (resume func()) {
	if t, ok := thawerOf(p); ok {
		return t.SuspendThaws()
	}
	return func() {}
}

// thaw undoes any freeze, even if ctx has ended. It returns within seconds, and leaves a guest agent that has not
// responded by then to [Thawer]. unrecorded means that the pending thaw is not in the store, so a restarted agent would
// not know of it.
func thaw(ctx context.Context, p Process, logf Logf) (unrecorded bool) {
	err := tryThaw(ctx, qga.Open(p.Spec().AgentSocket()))
	_, refused := errors.AsType[*qga.Error](err)
	switch t, ok := thawerOf(p); {
	case err == nil:
	case ok && !refused:
		unrecorded = !t.ThawLater(context.WithoutCancel(ctx))
		logf("WARN: guest file systems may still be frozen, and will be thawed when the guest agent responds: %v", err)
	default:
		logf("WARN: guest file systems may still be frozen: %v", err)
	}
	return unrecorded
}

func tryThaw(ctx context.Context, agent *qga.Client) error {
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), thawTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-limited.Done():
		case <-time.After(cancelledThawTimeout):
			cancel()
		}
	})()
	_, err := agent.Thaw(limited)
	if errors.Is(err, context.Canceled) {
		return qga.ErrUnresponsive
	}
	return err
}
