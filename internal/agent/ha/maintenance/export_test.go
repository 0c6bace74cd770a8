package maintenance

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (e *Drain) Stalled(left map[model.VMID]string, unchanged time.Duration) bool {
	return e.stalled(left, unchanged)
}

func (e *Drain) Send(ctx context.Context, id model.VMID, t *task.Task) error {
	return e.migrateGuest(ctx, id, t)
}

type ShutdownRecord = shutdownRecord

const ShutdownPollInterval = shutdownPollInterval

func (e *Shutdown) AwaitWorker(ctx context.Context, rev int64, isolated bool, t *task.Task) error {
	return e.awaitWorker(ctx, rev, isolated, t)
}

func (e *Shutdown) Begin(ctx context.Context, n shutdownRecord) (string, error) {
	return e.begin(ctx, n)
}

func (e *Shutdown) RetractAnnouncement() { e.retractAnnouncement() }

func (e *Shutdown) IsCurrent(upid string) bool { return e.isCurrent(upid) }

func (e *Shutdown) NextToStop(selected func(model.VMID) bool) map[model.VMID]*guest.Process {
	return e.nextToStop(selected)
}

func (e *Shutdown) Unmanaged() func(model.VMID) bool { return e.unmanaged() }

func (e *Shutdown) ReturnToService(upid string) { e.returnToService(upid) }

func (e *Shutdown) UPID() *string { return &e.upid }

var EveryGuest = everyGuest

var GoingDown = goingDown

type Leaver = leaver

var ReadShutdownRecord = readShutdownRecord

const StayTimeout = stayTimeout

var Staying = stayingError

const UnmovedTimeout = unmovedTimeout
