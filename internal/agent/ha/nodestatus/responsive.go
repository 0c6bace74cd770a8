package nodestatus

import "context"

// Unresponsive has the named storages probed now, and returns those without a response when ctx ends.
func (h *Health) Unresponsive(ctx context.Context, storages []string) []string {
	return h.watch.Unresponsive(ctx, storages)
}
