package client

import (
	"context"
	"strconv"
)

// ScheduledRun is one future run of a schedule.
type ScheduledRun struct {
	Timestamp int64  `json:"timestamp"` // Unix seconds
	UTC       string `json:"utc"`
}

// NextRuns returns the next count runs of a schedule, or fewer if the schedule ends.
func (c *Client) NextRuns(ctx context.Context, schedule string, count int) (runs []ScheduledRun, err error) {
	v := values("schedule", schedule, "iterations", strconv.Itoa(count))
	return runs, c.get(ctx, "/cluster/jobs/schedule-analyze", v, &runs)
}
