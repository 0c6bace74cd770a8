package disks

import (
	"context"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/vm/qga"
)

// agentOf returns the guest agent of p. A freeze lasts as long as the guest writes out its dirty pages.
func agentOf(p Process) *qga.Client {
	agent := qga.Open(p.Spec().AgentSocket())
	agent.FreezeLimit = func(ctx context.Context) (context.Context, context.CancelFunc) {
		return capture.WithWritebackTimeout(ctx, machine{p}.bytesWritten)
	}
	return agent
}

// bytesWritten counts the guest's writes to all its disks. It is 0 if QEMU does not respond.
func (m machine) bytesWritten(ctx context.Context) (sum int64) {
	var disks []struct {
		Stats struct {
			Written int64 `json:"wr_bytes"`
		} `json:"stats"`
	}
	if m.Execute(ctx, "query-blockstats", nil, &disks) != nil {
		return 0
	}
	for _, d := range disks {
		sum += d.Stats.Written
	}
	return sum
}
