package hybrid

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/remote"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// firstContactTimeout is how long a starting client waits for a voter before it serves its cache.
	firstContactTimeout = 3 * time.Second
	// verifyEvery is how often a node without quorum asks the others whether it is still in the cluster.
	verifyEvery = 3 * time.Second
	// cacheEvery is the shortest interval between two writes of a client's cache.
	cacheEvery   = 10 * time.Second
	catchUpPause = 100 * time.Millisecond
)

// start opens the backend that the data directory calls for.
func (s *Store) start(ctx context.Context) error {
	dir := s.cfg.Member.DataDir
	if !IsClient(dir) {
		server, err := etcd.Start(ctx, s.cfg.Member)
		if err == nil {
			s.useMember(server)
			return nil
		}
		if errors.Is(err, etcd.ErrDiskFull) && s.cfg.Member.HasRun {
			s.suspend(err)
			return nil
		}
		if !errors.Is(err, etcd.ErrDamaged) {
			return err
		}
		if aside := setAside(dir, err.Error()); aside != nil {
			return errors.Join(err, aside)
		}
		s.log.Error(err.Error() + "; the node keeps its guests and resynchronizes as soon as the other nodes have " +
			"quorum; if no majority of the nodes is intact, run `sauh cluster recover`")
	}
	if err := discardMember(dir); err != nil { // the files of a learner that was never promoted
		return fmt.Errorf("start store: %w", err)
	}
	if damage := DamageIn(dir); damage != "" {
		s.damage.Store(&damage)
	}
	client := s.useClient()
	ctx, cancel := context.WithTimeout(ctx, s.withSlowdown(firstContactTimeout))
	defer cancel()
	if !client.WaitSynchronized(ctx) {
		s.seed(client)
	}
	return nil
}

// seed gives a client that reaches no voter the configuration that this node saw last.
func (s *Store) seed(client *remote.Client) {
	d, err := dump.Load(filepath.Join(s.cfg.Member.DataDir, cacheFile))
	if err != nil && s.cfg.Fallback != nil {
		d, err = s.cfg.Fallback()
	}
	if err != nil {
		s.log.Warn("no voter responds and this node has no copy of the configuration; waiting for quorum", "err", err)
		return
	}
	client.Seed(d.KVs, d.Revision)
}

// replace makes b the backend. Reads and watches of the previous one move over to it.
func (s *Store) replace(b *backend) {
	b.ctx, b.cancel = context.WithCancel(s.ctx)
	if old := s.current.Swap(b); old != nil {
		old.cancel()
	}
}

func (s *Store) useMember(server *etcd.Server) {
	s.replace(&backend{server: server, service: remote.NewService(server)})
}

func (s *Store) useClient() *remote.Client {
	b := &backend{
		client: remote.NewClient(remote.Config{Network: s.cfg.Network, Slowdown: s.cfg.Member.Slowdown, Log: s.log}),
	}
	s.replace(b)
	s.routines.Go(func() { b.client.Run(b.ctx) })
	s.routines.Go(func() { s.keepCache(b) })
	return b.client
}

// keepCache writes a client's replica to disk when it has changed, so that the node knows its configuration when it
// starts without quorum.
func (s *Store) keepCache(b *backend) {
	var saved int64
	for running := b.client.WaitSynchronized(b.ctx); running; {
		running = b.ctx.Err() == nil // save once more after the context has ended
		if edit := b.client.LastEdit(); edit != saved {
			if err := s.saveCache(b); err != nil {
				s.log.Warn("cannot save this node's copy of the configuration", "err", err)
			} else {
				saved = edit
			}
		}
		wait.Sleep(b.ctx, cacheEvery)
	}
}

func (s *Store) saveCache(b *backend) error {
	if s.Suspended() {
		return nil // the directory still belongs to the suspended member
	}
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	if s.current.Load() != b {
		return nil
	}
	dir := s.cfg.Member.DataDir
	// A removed member's files are kept until a voter has accepted the node as a client, which has now happened.
	if !IsClient(dir) {
		if err := markClient(dir, ""); err != nil {
			return err
		}
	}
	kvs, revision, err := b.client.List(context.WithoutCancel(b.ctx), "", store.Local)
	if err != nil {
		return err
	}
	header := dump.Header{Node: s.cfg.Member.Name, Time: time.Now().Unix(), Revision: revision}
	return dump.Save(filepath.Join(dir, cacheFile), dump.Dump{Header: header, KVs: kvs})
}

// supervise turns a member that lost its vote into a client, and stops the store if the node was removed from the
// cluster.
func (s *Store) supervise() {
	tick := time.NewTicker(s.withSlowdown(verifyEvery))
	defer tick.Stop()
	for hadQuorum := true; ; {
		b := s.current.Load()
		var stopped <-chan struct{}
		if b.server != nil {
			stopped = b.server.Done()
		}
		select {
		case <-s.ctx.Done():
			return
		case <-b.ctx.Done():
		case <-stopped:
			if err := b.server.Err(); !errors.Is(err, etcd.ErrRemoved) {
				s.stop(err)
				return
			}
			s.demote(b)
			s.verify(s.current.Load())
		case <-tick.C:
			quorate := s.Quorate()
			if !quorate && !hadQuorum {
				s.verify(b)
			}
			hadQuorum = quorate
		}
	}
}

// verify asks the other nodes whether this one is still in the cluster and still a member. The store itself may never
// report that: a member that was offline while it was replaced may know none of the current voters, and the voters
// refuse the certificate of a removed node.
func (s *Store) verify(b *backend) {
	ids, err := s.cfg.Verify(s.ctx)
	switch {
	case errors.Is(err, etcd.ErrRemoved):
		s.stop(etcd.ErrRemoved)
	case err == nil && b.server != nil && !slices.Contains(ids, b.server.MemberID()):
		s.demote(b)
	}
}

func (s *Store) demote(b *backend) {
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	if s.ctx.Err() != nil {
		return
	}
	s.log.Info("this node no longer has a vote")
	s.useClient()
	b.service.Close()
	if err := b.server.Close(); err != nil {
		s.log.Warn("the store member did not close cleanly", "err", err)
	}
}

// StartMember turns a client into the learner that AddLearner created for this node. members is the member list,
// including that learner. The node remains a client until the learner has caught up, or if it fails to.
func (s *Store) StartMember(ctx context.Context, members []etcd.Member) error {
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	cfg := s.cfg.Member
	if s.ctx.Err() != nil {
		return store.ErrClosed
	}
	if s.Member() != nil {
		return errors.New("this node already runs a store member")
	}
	if err := markClient(cfg.DataDir, s.Damage()); err != nil {
		return err
	}
	cfg.Initial = etcd.InitialMembers(members, cfg.Name, etcd.PeerURLs(cfg.Addresses, cfg.PeerPort))
	cfg.Existing, cfg.HasRun = true, false
	server, err := etcd.Start(ctx, cfg)
	if err != nil {
		return err
	}
	if err = catchUp(ctx, server); err == nil {
		err = markMember(cfg.DataDir)
	}
	if err != nil {
		return errors.Join(err, server.Close(), markClient(cfg.DataDir, s.Damage()))
	}
	s.useMember(server)
	s.damage.Store(nil)
	return nil
}

// catchUp returns when a new member has published its name and has every acknowledged write.
func catchUp(ctx context.Context, server *etcd.Server) error {
	select {
	case <-server.Ready():
	case <-server.Done():
	case <-ctx.Done():
	}
	for {
		_, _, err := server.List(ctx, "\x00", store.Linearizable)
		if err == nil {
			return nil
		}
		if !errors.Is(err, store.ErrNoQuorum) {
			return fmt.Errorf("the new store member did not catch up: %w", err)
		}
		time.Sleep(catchUpPause)
	}
}

// ClearDamage removes the record of damage on a node that does not need a member again, because other nodes have all
// the votes.
func (s *Store) ClearDamage() error {
	s.roleMu.Lock()
	defer s.roleMu.Unlock()
	if s.damage.Swap(nil) == nil || s.Member() != nil {
		return nil
	}
	return markClient(s.cfg.Member.DataDir, "")
}
