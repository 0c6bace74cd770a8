package clustertest

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// syncInterval is how often the replicas of a scheduled job are updated, whatever its schedule.
const syncInterval = 10 * time.Second

// StallReplication stops the updates of a guest's replicas for good, as a full storage on the target would.
func (c *Cluster) StallReplication(id model.VMID) { c.stalled.Store(id, true) }

// replicate simulates the data path of replication until ctx ends. It writes the same files and records as
// scheduled or synchronous replication, and likewise only for running guests.
func (c *Cluster) replicate(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
		jobs, _ := pveconf.ParseReplications([]byte(c.Get(state.ReplicationCfgKey))) // the backends have checked it
		for _, job := range jobs {
			source := c.Node(c.RunsOn(job.Guest))
			if source == nil || source.Name == job.Target || job.Disable || job.Remove != "" {
				continue
			}
			if err := c.sync(ctx, job, source, c.Node(job.Target)); err != nil && !errors.Is(err, store.ErrConflict) {
				c.T.Errorf("replicate job %s: %v", job.ID, err)
			}
		}
	}
}

func (c *Cluster) sync(ctx context.Context, job pveconf.Replication, source, target *Node) error {
	from, to := source.current.Load(), target.current.Load()
	if from == nil || c.Get(model.IntentPrefix+job.Guest.String()) != "" {
		return nil
	}
	kv, err := state.Read(ctx, c.Store, model.ReplicationPrefix+job.ID)
	if err != nil {
		return err
	}
	var r model.ReplicationState
	_ = json.Unmarshal(kv.Value, &r) // there is none before the first sync
	volumes, keys, unfit := from.member.Replication.Volumes(job)
	_, stalled := c.stalled.Load(job.Guest)
	broken, now := to == nil || stalled || unfit != nil, time.Now()
	complete := r.Source == source.Name && slices.Equal(r.Volumes, volumes) && slices.Equal(r.Keys, keys)
	switch {
	case job.Synchronous && r.Target == source.Name: // the replica has not been promoted yet
		return nil
	case job.Synchronous && broken && replica.Current(r, source.Name):
		r = replica.Stale(r, source.Name, target.Name, now.Unix())
	case broken:
		return nil
	case job.Synchronous && !(complete && replica.Current(r, source.Name)):
		copies, err := copySynchronous(job.Guest, volumes, source, target)
		if err != nil {
			return err
		}
		r = replica.Syncing(replica.Stale(r, source.Name, target.Name, now.Unix()), copies)
		r = replica.InSync(r, volumes, keys, now.Unix())
		r.Synchronous.Paused = false
	case !job.Synchronous && !(complete && now.Sub(time.Unix(r.Sync, 0)) < syncInterval):
		if err := copyScheduled(snapsync.SnapshotAt(job.ID, now), volumes, source, target); err != nil {
			return err
		}
		r = model.ReplicationState{
			Source: source.Name, Target: target.Name, Try: now.Unix(), Sync: now.Unix(), Volumes: volumes, Keys: keys,
			BootID: from.agent.BootID, Clock: uint64(sys.BootTime().Microseconds()),
		}
	default:
		return nil
	}
	_, err = c.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: kv.Key, Revision: kv.ModRevision}},
		Then: []store.Op{store.Put(kv.Key, state.MustJSON(r))},
	})
	return err
}

// copySynchronous creates synchronous replicas, lists them in the target node's replica manifest, and returns their
// IDs.
func copySynchronous(id model.VMID, volumes []string, source, target *Node) (map[string]string, error) {
	copies := map[string]string{}
	for _, v := range volumes {
		if err := copyFile(source.Path(v), target.Path(v)); err != nil {
			return nil, err
		}
		copies[v] = "replica"
	}
	marker := state.MustJSON(map[string]any{"volumes": copies, "snapshots": struct{}{}})
	return copies, writeFile(filepath.Join(target.paths().SyncReplicas(), id.String()+".json"), marker)
}

// copyScheduled creates replicas, each with the file that tells the directory driver its snapshot.
func copyScheduled(snapshot string, volumes []string, source, target *Node) error {
	for _, v := range volumes {
		dir, name := filepath.Split(target.Path(v))
		old, _ := filepath.Glob(dir + "*.*.*." + name) // the pattern is valid
		for _, mark := range old {
			if err := os.Remove(mark); err != nil {
				return err
			}
		}
		if err := errors.Join(copyFile(source.Path(v), dir+name),
			writeFile(dir+"copy."+snapshot+".1."+name, nil)); err != nil {
			return err
		}
	}
	return nil
}

// Path returns the file of a disk volume on this node, whether or not it exists.
func (n *Node) Path(volume string) string {
	storage, name, _ := strings.Cut(volume, ":")
	return filepath.Join(n.Dir(storage), "images", name)
}

func copyFile(from, to string) error {
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return writeFile(to, data)
}

func writeFile(path string, data []byte) error {
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644))
}
