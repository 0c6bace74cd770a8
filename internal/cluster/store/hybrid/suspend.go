package hybrid

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/host/wait"
)

// An etcd member whose disk is full is suspended: it keeps its data and its place among the voters. Until there is
// space, the node is a client of the others, so that it renews its HA lease and its guests keep running.

// spacePollInterval is how often a suspended member checks for free space.
const spacePollInterval = time.Second

// Suspended reports whether this node's member waits for disk space.
func (s *Store) Suspended() bool { return s.suspended.Load() }

// DamageIn returns what [Store.Damage] returns for a store in dir, which need not be open.
func DamageIn(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, clientMarker)) //nolint:gosec // this node's own file
	return string(text)
}

func (s *Store) suspend(cause error) {
	s.log.Error(
		cause.Error() + "; until then this node does not vote, and works only while the other nodes have quorum",
	)
	s.suspended.Store(true)
	s.useClient()
	s.routines.Go(func() {
		for s.Suspended() && wait.Sleep(s.ctx, spacePollInterval) {
			if err := s.resume(); err != nil && !errors.Is(err, etcd.ErrDiskFull) {
				s.stop(err) // the next Open handles the cause
			}
		}
	})
}

// resume starts the member again on its own data.
func (s *Store) resume() error {
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	dir := s.cfg.Member.DataDir
	if err := etcd.CheckSpace(dir); err != nil {
		return err
	}
	server, err := etcd.Start(s.ctx, s.cfg.Member)
	if err != nil {
		return err
	}
	// Wait for the member to catch up, so that reads do not return older data than they did as a client.
	briefCtx, cancel := context.WithTimeout(s.ctx, catchUpPause)
	defer cancel()
	if s.current.Load().client.WaitSynchronized(briefCtx) {
		err = catchUp(s.ctx, server)
	}
	if err = errors.Join(err, s.ctx.Err()); err == nil {
		s.log.Info("the configuration store has disk space again")
		s.useMember(server)
	} else if errors.Is(awaitStopReason(s.ctx, server), etcd.ErrRemoved) {
		err = errors.Join(server.Close(), markClient(dir, ""))
	} else {
		return errors.Join(err, server.Close())
	}
	s.suspended.Store(false)
	return err
}

// awaitStopReason returns why a member has stopped, or nil if it does not stop within firstContactTimeout.
func awaitStopReason(ctx context.Context, server *etcd.Server) error {
	wait.SleepOrWake(ctx, firstContactTimeout, server.Done())
	return server.Err()
}
