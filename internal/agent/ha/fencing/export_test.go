package fencing

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/ha/heartbeat"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (b *Heartbeats) AlarmLog() []api.HAAlarm { return b.alarms() }

func (b *Heartbeats) Begin(ctx context.Context, cfg heartbeat.Config) bool {
	return b.tryStart(ctx, cfg)
}

func (b *Heartbeats) BackOff(id model.VMID) { b.backOff(id) }

func (b *Heartbeats) MayOverlap(id model.VMID, now time.Duration) bool {
	return b.mayOverlap(b.Cache.Snapshot(), now)(id)
}

type LeaseLiveness = leaseLiveness

func (f *Fencer) Active() *atomic.Bool { return &f.active }

func (f *Fencer) Due(snap storecache.Snapshot, node string, now time.Time) []string {
	return f.dueTests(snap, node, now)
}

func (f *Fencer) Unblocked() *map[string]uint64 { return &f.unblocked }

func (f *Fencer) CheckReturned(ctx context.Context, node string, epoch uint64) error {
	return f.checkReturned(ctx, node, epoch)
}

func (f *Fencer) Mu() *sync.Mutex { return &f.mu }

func (f *Fencer) Occupy(node string) (func(), bool) { return f.lockNode(node) }

func (f *Fencer) RunDueTests(ctx context.Context) { f.runDueTests(ctx) }

func (f *Fencer) RunTests(
	ctx context.Context, node string, ready func(context.Context) error, names []string,
) ([]corefence.TestResult, error) {
	return f.testMethods(ctx, node, ready, names)
}

func (f *Fencer) Release(ctx context.Context) { f.unblockReturned(ctx) }

func (f *Fencer) Logged() *map[string]loggedResult { return &f.logged }

func (f *Fencer) Unblock(ctx context.Context, snap storecache.Snapshot, node string, epoch uint64) {
	f.unblock(ctx, snap, node, epoch)
}

func (f *Fencer) Trigger(ctx context.Context, a ha.TriggerFence) (ha.Event, error) {
	return f.trigger(ctx, a)
}

func (f *Fencer) ProofOf(node string, method string, out fence.Outcome) (corefence.Proof, error) {
	return f.proofOf(node, method, out)
}

func (f *Fencer) CheckVacant(ctx context.Context, node string) error { return f.checkVacant(ctx, node) }

var GuestsToFence = guestsToFence

var MergeTestResults = mergeTestResults

var OrderForTest = testOrder

const RetestInterval = retestInterval

const ReleaseInterval = releaseInterval

const RelogInterval = relogInterval

type LoggedResult = loggedResult
