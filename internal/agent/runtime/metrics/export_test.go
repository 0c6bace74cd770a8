package metrics

import (
	"context"
	"time"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var IsNIC = isNIC

const MaxHistory = maxHistory

func (m *Collector) QueryStorages(ctx context.Context) { m.queryStorages(ctx) }

func (m *Collector) SampleAll(ctx context.Context, now time.Time, uptime time.Duration) {
	m.sampleAll(ctx, now, uptime)
}

const NodeHistory = nodeHistory

func (m *Collector) TakeSurvey(ctx context.Context) { m.takeSurvey(ctx) }
