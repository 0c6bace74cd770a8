package nodestatus

import "context"

// Unresponsive probes the named storages now, and returns those that have not responded when ctx ends.
func (h *Health) Unresponsive(ctx context.Context, storages []string) []string {
	return h.monitor.Unresponsive(ctx, storages)
}
