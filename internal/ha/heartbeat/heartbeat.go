package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	core "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// DefaultPort is the UDP port on both networks. It follows the API's TCP port.
const DefaultPort = 8007

// samplesPerLinkCheck is the number of samples between two checks of the networks' addresses (2 s).
const samplesPerLinkCheck = 8

// Aliases of core/heartbeat's types, for callers.
type (
	// Guest is a guest that is running on this node.
	Guest = core.Guest
	// Key is a cluster secret of at least MinSecret bytes, with its ID.
	Key = core.Key
	// Age is the time since a member's last heartbeat.
	Age = core.SinceHeard
)

// Member is a cluster member with its addresses, indexed by core.Network. An invalid address, or a second address that
// equals the first, is not used.
type Member struct {
	Name  string
	Addrs [2]netip.Addr
}

// Source provides the local state for heartbeats. Its methods must not block: they are called up to four times a
// second, and no heartbeat is sent during a call.
type Source interface {
	// Running returns the guests that are certainly executing now. That excludes frozen and paused guests, those that
	// were never resumed, migration targets that are still waiting, and sources of migrations that are completing.
	Running(ctx context.Context) []Guest
	// Members returns all members, with or without this node.
	Members() []Member
	// Epoch returns this node's epoch (a counter that rises each time the node is fenced).
	Epoch() uint64
	// Keys returns the accepted secrets, at most two. The first one signs, so all nodes must accept a new key before it
	// is put first.
	Keys() []Key
}

// Config configures a Service. Fields are required unless noted.
type Config struct {
	Node string
	Boot string // boot id of the machine
	// Addrs are this node's addresses, indexed by core.Network. They are equal if there is only one network.
	Addrs [2]netip.Addr
	// Port is the port of all members. 0 means DefaultPort.
	Port uint16
	// StateDir is where alarms are kept, in double-runs.json.
	StateDir string
	Source   Source
	// OnAlarm, if not nil, is called once for each alarm. Start also calls it for the unacknowledged alarms from before
	// a restart. It must return quickly and must not call the Service.
	OnAlarm func(Alarm)
	Log     *slog.Logger
}

func (c Config) validate() error {
	if err := core.Validate(c.Node, c.Boot); err != nil {
		return err
	}
	switch {
	case !c.Addrs[core.Management].IsValid():
		return model.Invalidf("mgmt", "heartbeats require the node's address on the management network")
	case c.StateDir == "":
		return model.Invalidf("state-dir", "heartbeats require a directory for alarms")
	case c.Source == nil || c.Log == nil:
		return model.Invalidf("source", "heartbeats require a source and a logger")
	}
	return nil
}

// Counters counts datagrams by outcome. The values only increase.
type Counters struct {
	core.Counters
	// Sent and SendErrors count the datagrams that the kernel accepted and rejected.
	Sent, SendErrors uint64
	// Malformed, UnknownKey and Forged count datagrams that never reached the detector.
	Malformed, UnknownKey, Forged uint64
}

// Service sends and receives a node's heartbeats. It is safe for concurrent use.
type Service struct {
	cfg   Config
	file  string
	links [2]*link
	wg    sync.WaitGroup

	saving sync.Mutex // held while the file is written; acquired before mu

	mu       sync.Mutex
	detector *core.Detector
	recorder core.Recorder
	keys     []Key
	members  []Member
	raisedAt map[string]time.Time // when each alarm was raised
	unsaved  bool                 // the file could not be written
	seq      uint64
	counters Counters

	rejections Rejections // guarded by mu
}

// Start sends and receives heartbeats until ctx is done. If no interface has an address yet, it keeps retrying in the
// background. It returns model.ErrInvalid for a bad configuration, model.ErrBusy if the port is in use, or the error
// from reading the alarm file. After an error, nothing is left running.
func Start(ctx context.Context, cfg Config) (*Service, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("start heartbeats: %w", err)
	}
	if cfg.Port == 0 {
		cfg.Port = DefaultPort
	}
	b := &Service{cfg: cfg, file: filepath.Join(cfg.StateDir, "double-runs.json"), raisedAt: map[string]time.Time{}}
	alarms, err := loadAlarms(b.file)
	if err != nil {
		return nil, fmt.Errorf("start heartbeats: %w", err)
	}
	now := sys.BootTime()
	// higher than any sequence number that the agent used before a restart in the same boot
	b.seq = uint64(now.Microseconds())
	unacknowledged := make([]core.Alarm, len(alarms))
	for i, a := range alarms {
		unacknowledged[i], b.raisedAt[a.ID] = a.Alarm, a.At
	}
	b.detector = core.NewDetector(now, cfg.Node, cfg.Boot, unacknowledged)
	for n := range b.links {
		b.links[n] = &link{b: b, network: core.Network(n), addr: cfg.Addrs[n]}
		if n > 0 && cfg.Addrs[n] == cfg.Addrs[0] {
			b.links[n].addr = netip.Addr{}
		}
	}
	b.sample(ctx) // load the members and keys before the first datagram arrives
	for _, l := range b.links {
		if err := l.ensure(ctx); errors.Is(err, model.ErrBusy) {
			b.close()
			return nil, fmt.Errorf("start heartbeats: %w", err)
		}
	}
	for _, a := range alarms {
		b.report(a)
	}
	b.wg.Go(func() { b.loop(ctx) })
	return b, nil
}

// Wait blocks until Start's context is done and all goroutines have exited.
func (b *Service) Wait() { b.wg.Wait() }

// close closes the sockets and waits for their readers.
func (b *Service) close() {
	for _, l := range b.links {
		l.close()
	}
}

func (b *Service) loop(ctx context.Context) {
	defer b.close()
	ticker := time.NewTicker(core.SampleEvery)
	defer ticker.Stop()
	for n := 0; ; n++ {
		b.sample(ctx)
		if n%2 == 0 {
			b.broadcast()
		}
		if n%samplesPerLinkCheck == samplesPerLinkCheck-1 {
			for _, l := range b.links {
				_ = l.ensure(ctx) // the error is kept in the link's status
			}
			b.retrySave()
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// sample queries the source. It reads the clock first, so the result was true at that time or later, however long this
// process is descheduled in between.
func (b *Service) sample(ctx context.Context) {
	at := sys.BootTime()
	running, members, keys := b.cfg.Source.Running(ctx), b.cfg.Source.Members(), b.cfg.Source.Keys()
	names := make([]string, len(members))
	for i, m := range members {
		names[i] = m.Name
	}
	b.mu.Lock()
	b.members = members
	b.setKeys(keys)
	b.recorder.Sample(at, running)
	now := sys.BootTime()
	b.detector.Step(now, core.Members{Names: names})
	raised := b.detector.Step(now, core.OwnSample{Claims: b.recorder.All()})
	b.mu.Unlock()
	b.raise(raised)
}

// setKeys adopts the keys that are long enough. b.mu must be held.
func (b *Service) setKeys(keys []Key) {
	var valid []Key
	for _, k := range keys[:min(2, len(keys))] {
		if len(k.Secret) >= core.MinSecret {
			valid = append(valid, k)
		}
	}
	b.keys = valid
}

// broadcast sends one datagram to each member on each network.
func (b *Service) broadcast() {
	b.mu.Lock()
	b.seq++
	keys, members := b.keys, b.members
	m := core.Message{
		From: b.cfg.Node, Boot: b.cfg.Boot, Seq: b.seq, Sampled: b.recorder.Sampled(), Claims: b.recorder.NextClaims(),
	}
	b.mu.Unlock()
	m.Epoch = b.cfg.Source.Epoch()
	for _, l := range b.links {
		if len(keys) == 0 {
			l.setErr(fmt.Errorf("send heartbeats: the cluster key is missing or shorter than %d bytes", core.MinSecret))
			continue
		}
		l.sendAll(m, members, keys[0])
	}
}

// receive processes an incoming datagram.
func (b *Service) receive(n core.Network, from netip.Addr, data []byte) {
	b.mu.Lock()
	keys := b.keys
	b.mu.Unlock()
	m, err := core.Open(data, keys)
	b.mu.Lock()
	var raised []core.Alarm
	now := sys.BootTime()
	switch {
	case errors.Is(err, core.ErrUnknownKey):
		b.counters.UnknownKey++
		b.rejections.add(now, from, "signed with an unknown key")
	case errors.Is(err, core.ErrForged):
		b.counters.Forged++
		b.rejections.add(now, from, "not signed with the cluster's key")
	case err != nil:
		b.counters.Malformed++
		b.rejections.add(now, from, "malformed")
	default:
		before := b.detector.Counters().Foreign
		raised = b.detector.Step(now, core.Datagram{Network: n, Message: m})
		if b.detector.Counters().Foreign > before {
			b.rejections.add(now, from, "not from a member, or meant for another node or network")
		}
	}
	b.mu.Unlock()
	b.raise(raised)
}

// HeartbeatAge returns the time since a member's last authentic datagram, excluding time in which this process was
// suspended. ok is false for this node and for non-members.
func (b *Service) HeartbeatAge(node string) (s Age, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.detector.SinceHeard(sys.BootTime(), node)
}
