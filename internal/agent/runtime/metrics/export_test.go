package metrics

import (
	"context"
	"time"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var IsCard = isNIC

const MaxHistory = maxHistory

func (m *Collector) AskStorages(ctx context.Context) { m.queryStorages(ctx) }

func (m *Collector) Look(ctx context.Context, now time.Time, since time.Duration) {
	m.sampleAll(ctx, now, since)
}

const NodeHistory = nodeHistory
