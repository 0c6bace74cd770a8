package cephadmin

import (
	"bytes"
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/host/wait"
)

// maintain upgrades a ceph.conf of version 0.1.0, and posts crash reports, once a minute.
func (c *Service) maintain(ctx context.Context) {
	for logged := false; ctx.Err() == nil; wait.Sleep(ctx, time.Minute) {
		conf := c.activeConf()
		if conf == nil {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, time.Minute)
		var err error
		if !bytes.Equal(ceph.Upgrade(conf), conf) {
			err = state.EditKeys(attempt, c.Store, "upgrade ceph.conf", []string{ConfKey},
				func(old [][]byte) ([][]byte, error) {
					return [][]byte{ceph.Upgrade(old[0])}, nil
				})
		}
		err = errors.Join(err, c.Supervisor.PostCrashes(attempt))
		cancel()
		if err != nil && !logged && ctx.Err() == nil {
			c.Log.Warn("Ceph maintenance failed, retrying", "err", err)
		}
		logged = err != nil
	}
}

// rejoinInterval limits an outage in which all OSDs are marked down but keep running; see internal/ceph/DESIGN.md.
const rejoinInterval = 15 * time.Second

// rejoinOSDs brings back the running OSDs of this node that do not know that they are marked down.
func (c *Service) rejoinOSDs(ctx context.Context) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, rejoinInterval) {
		if c.activeConf() == nil || !c.Supervisor.HasOSD() {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, rejoinInterval)
		dump, err := runCephFast(attempt, "osd", "dump")
		if err != nil { // the storage's status reports unresponsive monitors
			c.Log.Debug("cannot list the Ceph OSDs", "err", err)
		} else if err := c.Supervisor.Rejoin(attempt, dump); err != nil && ctx.Err() == nil {
			c.Log.Warn("cannot make a Ceph OSD rejoin, retrying", "err", err)
		}
		cancel()
	}
}
