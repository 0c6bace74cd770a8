package metrics

import (
	"context"
	"time"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var IsCard = isCard

const MaxHistory = maxHistory

func (m *Collector) AskStorages(ctx context.Context) { m.askStorages(ctx) }

func (m *Collector) Look(ctx context.Context, now time.Time, since time.Duration) {
	m.look(ctx, now, since)
}

const NodeHistory = nodeHistory
