package storage

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/calendar"
)

// lastStartTime is the end of the year 9999.
const lastStartTime = 253402300799

// scheduleRoutes preview the schedules of jobs.
func scheduleRoutes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /cluster/jobs", func(context.Context, *rest.Call) (any, error) {
			return []rest.Object{{"subdir": "realm-sync"}, {"subdir": "schedule-analyze"}}, nil
		}),
		rest.Handle("GET /cluster/jobs/schedule-analyze", analyzeSchedule, rest.Required(rest.MaxText("schedule", 128)),
			rest.Integer("iterations", 1, 100), rest.Integer("starttime", 0, lastStartTime)),
	}
}

// analyzeSchedule lists the next runs of a schedule, evaluated in this node's time zone like a job's.
func analyzeSchedule(_ context.Context, c *rest.Call) (any, error) {
	event, err := calendar.Parse(c.Args["schedule"])
	if err != nil {
		return nil, err
	}
	runs := []rest.Object{}
	at := time.Unix(c.Args.Int("starttime", time.Now().Unix()), 0)
	for range c.Args.Int("iterations", 10) {
		if at = event.Next(at); at.IsZero() {
			break
		}
		runs = append(runs, rest.Object{"timestamp": at.Unix(), "utc": at.UTC().Format(time.ANSIC)})
	}
	return runs, nil
}
