package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/lab/provision"
)

// awaitHealthy waits until every node sees the whole cluster and can run guests on the storages in use.
func (b *Testbed) awaitHealthy(ctx context.Context, timeout time.Duration) error {
	return Await(ctx, "a healthy cluster", timeout, func(ctx context.Context) error {
		for _, n := range b.members {
			if err := b.checkNode(ctx, n); err != nil {
				return fmt.Errorf("%s: %w", n.Name, err)
			}
		}
		return nil
	})
}

func (b *Testbed) checkNode(ctx context.Context, n model.Node) error {
	st, err := b.status(ctx, n.Name)
	if err == nil {
		err = provision.CheckCluster(st, len(b.members))
	}
	if err != nil || n.Witness {
		return err
	}
	c := b.API(n.Name)
	if info, err := c.NodeInfo(ctx, client.LocalNode); err != nil {
		return err
	} else if info.Accel == "" {
		return fmt.Errorf("it cannot run guests yet: %s", info.AccelReason)
	}
	storages, err := c.Storages(ctx, client.LocalNode)
	for _, s := range storages {
		for _, g := range b.guests {
			if s.Storage == g.volume.id && !s.Active && (b.lab != nil || n.Name == g.home || n.Name == g.away) {
				return fmt.Errorf("storage %s is not active: %s", s.Storage, s.Reason)
			}
		}
	}
	return err
}

// awaitRedundancy waits until the cluster's own Ceph has all replicas, so that it can lose another node.
func (b *Testbed) awaitRedundancy(ctx context.Context) error {
	if _, err := b.anyAPI().CephConf(ctx); errors.Is(err, model.ErrNotFound) {
		return nil
	}
	return Await(ctx, "all Ceph replicas", longTimeout, func(ctx context.Context) error {
		raw, err := b.anyAPI().CephStatus(ctx)
		if err == nil {
			err = cephClean(raw)
		}
		if err != nil {
			wait.Sleep(ctx, time.Second) // each request starts a Ceph client
		}
		return err
	})
}

func cephClean(status json.RawMessage) error {
	var st struct {
		OSDs struct {
			In int `json:"num_in_osds"`
			Up int `json:"num_up_osds"`
		} `json:"osdmap"`
		PGs struct {
			States []struct {
				Name string `json:"state_name"`
			} `json:"pgs_by_state"`
		} `json:"pgmap"`
	}
	if err := json.Unmarshal(status, &st); err != nil {
		return fmt.Errorf("read the Ceph status: %w", err)
	}
	if st.OSDs.Up < st.OSDs.In {
		return fmt.Errorf("%d of %d OSDs are up", st.OSDs.Up, st.OSDs.In)
	}
	for _, s := range st.PGs.States {
		if !strings.HasPrefix(s.Name, "active+clean") {
			return fmt.Errorf("some placement groups are %s", s.Name)
		}
	}
	return nil
}
