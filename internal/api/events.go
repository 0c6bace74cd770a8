package api

// The kinds of an Event.
const (
	EventGuest       = "guest"       // ID is its number
	EventNode        = "node"        // ID is its name
	EventHA          = "ha"          // ID is manager, or mode
	EventConfig      = "config"      // ID is the path of a file of the cluster's configuration
	EventReplication = "replication" // ID is the job's
	EventTask        = "task"        // ID is its UPID
	// EventLost: what changed before Revision is not remembered any more. Whoever keeps a picture has to ask for all of it.
	EventLost = "lost"
)

// Event says that something changed. What it is like now, its route tells.
type Event struct {
	Revision int64  `json:"revision"` // the same on every node; several events can have one
	Time     int64  `json:"time"`     // Unix seconds, when this node heard of it
	Kind     string `json:"kind"`
	ID       string `json:"id,omitempty"`
	Change   string `json:"change,omitempty"` // created, changed, deleted, moved (to Node), or state: what it does, and not how it is configured; of a task started or ended
	Node     string `json:"node,omitempty"`   // of a guest or a task
	Type     string `json:"type,omitempty"`   // "lxc" if the guest is a container
	Status   string `json:"status,omitempty"` // of a task that ended: OK, or what went wrong
}

// Events remembers what changed last in the cluster.
type Events interface {
	// Since gives what changed after a revision, the oldest first, and up to which revision that is. lost: there was more, which is not remembered.
	Since(revision int64) (events []Event, now int64, lost bool)
	// Next is closed when there is more than Since gave before.
	Next() <-chan struct{}
	// Done is closed when there will be no more.
	Done() <-chan struct{}
}
