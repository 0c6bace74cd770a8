package update

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Obstacle implements [Machine]. The nodes are checked again at the end, because Ceph can take seconds to respond.
func (n *Node) Obstacle(ctx context.Context, active bool) string {
	if why := cmp.Or(n.nodesObstacle(), n.guestObstacle()); why != "" {
		return why
	}
	why := cmp.Or(n.cephObstacle(ctx), n.replicaObstacle(ctx, active))
	if why == "" && active {
		why = cmp.Or(n.awaitRenewals(ctx), n.diskCopyObstacle(ctx))
	}
	return cmp.Or(why, n.nodesObstacle())
}

// renewalPoll is the interval at which awaitRenewals reads the leases.
const renewalPoll = 100 * time.Millisecond

// awaitRenewals returns "" when every other node has renewed its lease since the call, or else the reason why one has
// not. That is stricter than being online: a dead node counts as online for some seconds, and also right after this
// agent has started.
func (n *Node) awaitRenewals(ctx context.Context) string {
	first := map[string]int64{}
	for ; ; wait.Sleep(ctx, renewalPoll) {
		records, _, err := n.d.Store.List(ctx, model.LivePrefix, store.Linearizable)
		if err != nil {
			return "the nodes' leases cannot be read: " + err.Error()
		}
		renewed := map[string]bool{n.d.Node: true}
		for _, kv := range records {
			var live model.Live
			name := strings.TrimPrefix(kv.Key, model.LivePrefix)
			if first[name] == 0 {
				first[name] = kv.ModRevision
			}
			if kv.ModRevision > first[name] && json.Unmarshal(kv.Value, &live) == nil && !live.Fenced &&
				!live.CleanShutdown {
				renewed[name] = true
			}
		}
		unresponsive := slices.DeleteFunc(n.roster().Nodes(), func(node model.Node) bool { return renewed[node.Name] })
		if len(unresponsive) == 0 {
			return ""
		}
		if name := unresponsive[0].Name; !n.d.Online(name) || ctx.Err() != nil {
			return offline(name)
		}
	}
}

func (n *Node) guestObstacle() string {
	running, _ := n.Running()
	if i := slices.IndexFunc(running, n.d.Assessment().DelaysShutdown); i >= 0 {
		return fmt.Sprintf("HA cannot move guest %s, and the shutdown policy 'migrate' would keep %s from rebooting; "+
			"stop the guest, or see 'sauh ha explain %[1]s'", running[i], n.d.Node)
	}
	return ""
}

// diskCopyObstacle reports a running task that copies disks, which a reboot would cancel.
func (n *Node) diskCopyObstacle(ctx context.Context) string {
	tasks, err := n.d.Tasks.ListTasks(ctx)
	if err != nil {
		return "the tasks are unknown: " + err.Error()
	}
	for _, t := range tasks {
		if t.End == 0 && slices.Contains(maintenance.DiskCopyTaskTypes(), t.Type) {
			return fmt.Sprintf("a task of type %s is running on %s; see 'sauh task list'", t.Type, n.d.Node)
		}
	}
	return ""
}

// minVoters is the smallest number of voters that keeps quorum while one of them is down.
const minVoters = 3

func (n *Node) nodesObstacle() string {
	snap, votes := n.d.Cache.Snapshot(), 0
	for _, node := range n.roster().Nodes() {
		mode, _ := storecache.Get[ha.NodeMode](snap, model.HANodePrefix+node.Name) // a damaged record counts as none
		live, _ := storecache.Get[model.Live](snap, model.LivePrefix+node.Name)
		switch votes += node.Votes; {
		case node.Name == n.d.Node && !n.d.Online(node.Name):
			return "node " + node.Name + " has not renewed its lease yet"
		case !n.d.Online(node.Name):
			return offline(node.Name)
		case node.Name != n.d.Node && mode.Revision != 0 && mode.Value.BootID == live.Value.BootID:
			return "node " + node.Name + " is shutting down"
		case node.Suspended, node.Leaving, node.Joining:
			return "node " + node.Name + " is joining or leaving, or its store is suspended; see 'sauh cluster status'"
		}
	}
	if votes < minVoters {
		return "the cluster would lose quorum without one node; add a third node or a witness, " +
			"or update each node by hand"
	}
	return ""
}

func (n *Node) cephObstacle(ctx context.Context) string {
	local, err := n.d.CephDaemons.CephState(ctx)
	if err == nil && !local.Initialized {
		return ""
	}
	var output []byte
	if err == nil {
		output, err = n.d.Ceph.QueryCeph(ctx, "status")
	}
	var st ceph.Status
	if err == nil {
		st, err = ceph.ParseStatus(output)
	}
	switch {
	// a node without Ceph, such as one that only votes; the other nodes check Ceph in their turn
	case err != nil && len(local.Daemons) == 0 && !local.Installed:
		return ""
	case err != nil:
		return "Ceph's state is unknown: " + err.Error()
	case st.OSDs > 0 && !st.Manager:
		return "Ceph has no manager; see 'sauh ceph status'"
	case st.Up < st.OSDs, st.Clean < st.PGs:
		return "Ceph has OSDs that are down or data that is not fully replicated; see 'sauh ceph status'"
	}
	for _, d := range local.Daemons {
		if d.Kind == "mgr" {
			continue
		}
		if d.Kind == "mon" && !slices.Contains(st.Quorum, d.ID) {
			return "Ceph's monitor " + d.ID + " is not in the quorum; see 'sauh ceph status'"
		}
		why, err := n.d.Ceph.CephUnsafeReason(ctx, "stop", d.Kind, d.ID)
		if err != nil {
			return "Ceph's state is unknown: " + err.Error()
		}
		if why != "" {
			return fmt.Sprintf("Ceph cannot spare %s.%s on %s: %s",
				d.Kind, d.ID, n.d.Node, strings.Join(strings.Fields(why), " "))
		}
	}
	return ""
}

// NeedsNoout implements [Noout].
func (n *Node) NeedsNoout(ctx context.Context) (bool, error) {
	local, err := n.d.CephDaemons.CephState(ctx)
	if err != nil || !slices.ContainsFunc(local.Daemons, func(d api.CephDaemon) bool { return d.Kind == "osd" }) {
		return false, err
	}
	output, err := n.d.Ceph.QueryCeph(ctx, "osd", "dump")
	if err != nil {
		return false, err
	}
	flags, err := ceph.ParseFlags(output)
	return !slices.ContainsFunc(flags, func(f ceph.Flag) bool { return f.Name == "noout" && f.Set }), err
}

// SetNoout implements [Noout].
func (n *Node) SetNoout(ctx context.Context, set bool) error {
	return n.d.Ceph.SetCephFlag(ctx, "noout", set)
}

// retryInterval is how often a failed replication job is started while the update waits for it.
const retryInterval = 20 * time.Second

func (n *Node) replicaObstacle(ctx context.Context, retryFailed bool) (why string) {
	jobs, _, err := n.d.Replications.Replications(ctx)
	if err != nil {
		return "the replicas' state is unknown: " + err.Error()
	}
	for _, j := range jobs {
		current := j.State.Failures == 0 && j.State.Sync != 0 && j.State.Source == j.Source
		if j.Synchronous() {
			current = j.State.Synchronous.Status == model.SyncInSync
		}
		if current || j.IdleReason != "" {
			continue
		}
		request, idle := replicaRequest{j.ID, retryFailed}, false
		if j.Source == n.d.Node {
			idle, err = n.checkReplica(ctx, n.d.Node, request)
		} else {
			idle, err = n.d.Peers.Call[bool](ctx, j.Source, replicaPath, request)
		}
		if !idle || err != nil {
			why = cmp.Or(why, "the replica of job "+j.ID+" is not current; see 'sauh replication list'")
		}
	}
	return why
}

type replicaRequest struct {
	Job   string `json:"job"`
	Retry bool   `json:"retry"`
}

// checkReplica reports whether a job of this node is idle because it cannot run, for example because its guest is
// stopped. Other nodes may not know that yet. On request, it also retries the job, which would otherwise wait for its
// schedule.
func (n *Node) checkReplica(ctx context.Context, _ string, r replicaRequest) (idle bool, err error) {
	jobs, _, err := n.d.Replications.Replications(ctx)
	i := slices.IndexFunc(jobs, func(j api.Replication) bool { return j.ID == r.Job })
	if err != nil || i < 0 || jobs[i].IdleReason != "" {
		return true, err
	}
	n.mu.Lock()
	due := r.Retry && !jobs[i].Running && !jobs[i].Synchronous() && time.Since(n.retried[r.Job]) > retryInterval
	if due {
		n.retried[r.Job] = time.Now()
	}
	n.mu.Unlock()
	if due {
		_, err = n.d.Replications.RunReplication(ctx, r.Job)
	}
	return false, err
}
