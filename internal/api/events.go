package api

// The kinds of an Event.
const (
	EventGuest       = "guest"       // ID is the VMID
	EventNode        = "node"        // ID is the node name
	EventHA          = "ha"          // ID is "manager" or "mode"
	EventConfig      = "config"      // ID is the path of a cluster configuration file
	EventReplication = "replication" // ID is the job ID
	EventTask        = "task"        // ID is the UPID
	// EventLost means that events before Revision are no longer available. Clients must reload any cached state.
	EventLost = "lost"
)

// Event reports that an object changed. Clients read the new state from the object's own route.
type Event struct {
	// the etcd revision, which is the same on every node; several events can share one
	Revision int64  `json:"revision"`
	Time     int64  `json:"time"` // when this node received it, in Unix seconds
	Kind     string `json:"kind"`
	ID       string `json:"id,omitempty"`
	// created, changed, deleted, moved (to Node) or state (runtime state); for a task, started or ended
	Change string `json:"change,omitempty"`
	Node   string `json:"node,omitempty"`   // of a guest or a task
	Type   string `json:"type,omitempty"`   // "lxc" if the guest is a container
	Status string `json:"status,omitempty"` // result of a finished task: OK, or the error
}

// Events buffers the most recent changes in the cluster.
type Events interface {
	// Since returns the events after a revision, oldest first, and the revision that they reach. lost reports that some
	// events are no longer buffered.
	Since(revision int64) (events []Event, now int64, lost bool)
	// Next returns a channel that is closed when new events arrive.
	Next() <-chan struct{}
	// Done returns a channel that is closed when no more events will arrive.
	Done() <-chan struct{}
}
