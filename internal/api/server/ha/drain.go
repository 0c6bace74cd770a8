package api

import "context"

// EmptyOptions bound what the guests that leave a node take together.
type EmptyOptions struct {
	Parallel     int   // moves at once
	MemoryMiB    int64 // of guests that move at once; 0 is no bound
	BandwidthMiB int64 // a second; 0 is no bound
}

// Emptying has the guests of a node leave while they run.
type Emptying interface {
	// Empty puts this node into maintenance and moves all that runs here to others. The task ends when nothing runs here any more, or
	// names what stays.
	Empty(ctx context.Context, o EmptyOptions) (upid string, err error)
}

// defaultParallel is drain.DefaultBudget's.
const defaultParallel = 3

func (s *server) emptyingRoutes() []route {
	return []route{
		onNode("POST /sauh/nodes/{node}/drain", func(ctx context.Context, c *call) (any, error) {
			return s.b.Emptying.Empty(ctx, EmptyOptions{
				Parallel: int(c.args.int("parallel", defaultParallel)), MemoryMiB: c.args.int("memory", 0), BandwidthMiB: c.args.int("bandwidth", 0),
			})
		}, integer("parallel", 1, 64), integer("memory", 1, 1<<30), integer("bandwidth", 1, 1<<20)),
	}
}
