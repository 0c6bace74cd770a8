// Package notify stores the notification configuration, and delivers notifications by webhook, email and Gotify.
//
// One node, the sender, derives notifications from the store, from the HA verdict (whether HA could recover each guest)
// and from periodic runs of `sauh doctor`. It queues them in the store, so that another node continues if it fails.
// Delivery is at least once. The results of backups are events, which their nodes add to the queue with [Service.Post].
// No component waits for a delivery, and nothing is done until a matcher has a target.
//
// Start reading with [Service.Run].
package notify

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
)

// The store keys of this package.
const (
	ConfigKey    = model.ConfigPrefix + core.ConfigFile
	SecretsKey   = model.ConfigPrefix + core.SecretsFile
	StateKey     = "notify/state"   // core.State
	AlarmsPrefix = "notify/alarms/" // + node: core.Alarms
)

// Timing holds the intervals and timeouts.
type Timing struct {
	// Poll is how often a node checks the store's cache for work.
	Poll time.Duration
	// Takeover is how long the sender must be offline before another node replaces it.
	Takeover time.Duration
	// Send limits one delivery.
	Send time.Duration
	// Doctor is the interval of doctor's runs, and Confirm the delay of the first run and of the one after a new error.
	Doctor, Confirm time.Duration
	// Verdict is the interval at which the sender evaluates the HA verdict.
	Verdict time.Duration
	// Outage is how long a node must be unable to write to the store before it reports that.
	Outage time.Duration
}

// DefaultTiming returns the timing that the manual describes.
func DefaultTiming() Timing {
	return Timing{
		Poll: time.Second, Takeover: 3 * time.Second, Send: 15 * time.Second,
		Doctor: 5 * time.Minute, Confirm: 30 * time.Second, Verdict: 15 * time.Second, Outage: time.Minute,
	}
}

// Peers sends requests to the notification services of other nodes.
type Peers interface {
	// Deliver has node call [Service.Deliver].
	Deliver(ctx context.Context, node string, d Delivery) (Result, error)
	// ReportsOutage has node call [Service.ReportsOutage].
	ReportsOutage(ctx context.Context, node string) (bool, error)
}

// Deps are the dependencies of [Service].
type Deps struct {
	Node, Cluster string
	Log           *slog.Logger
	Store         store.Store
	Cache         *storecache.Cache
	Peers         Peers
	Quorate       func() bool
	Online        func(node string) bool
	Users         func() (*access.Database, error)
	// Alarms returns this node's alarms about guests that ran on two nodes at once.
	Alarms func(context.Context) ([]api.HAAlarm, error)
	// Check returns the verdict on each HA resource.
	Check func(context.Context) (api.HACheck, error)
	// Examine runs doctor on the whole cluster.
	Examine func(context.Context) (api.Examination, error)
	Timing  Timing
	// RootCAs verify the targets' certificates; nil means the system's.
	RootCAs *x509.CertPool
	// Sendmail is the program of sendmail targets; "" means the system's.
	Sendmail string
}

// Service implements api.Notifications.
type Service struct {
	Deps
	// inOutage is set while this node can no longer write to the store.
	inOutage atomic.Bool

	mu     sync.Mutex
	parsed configuration // guarded by mu
}

// configuration is the content of both files at one revision.
type configuration struct {
	*core.Config // nil with err
	err          error
	revisions    [2]int64
	inUse        []string
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

func (s *Service) configuration(snap storecache.Snapshot) configuration {
	public, _ := snap.Get(ConfigKey)
	secrets, _ := snap.Get(SecretsKey)
	revisions := [2]int64{public.ModRevision, secrets.ModRevision}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.parsed.revisions != revisions || s.parsed.Config == nil && s.parsed.err == nil {
		c := configuration{revisions: revisions}
		if c.Config, c.err = core.Parse(public.Value, secrets.Value); c.err == nil {
			c.inUse = c.InUse()
		}
		s.parsed = c
	}
	return s.parsed
}

// NotificationConfig implements api.Notifications.
func (s *Service) NotificationConfig() (*core.Config, error) {
	c := s.configuration(s.Cache.Snapshot())
	return c.Config, c.err
}

// EditNotifications implements api.Notifications.
func (s *Service) EditNotifications(ctx context.Context, digest string, change func(*core.Config) error) error {
	keys := []string{ConfigKey, SecretsKey}
	err := state.EditKeys(ctx, s.Store, "change the notification settings", keys, func(old [][]byte) ([][]byte, error) {
		public, secrets, err := core.Change(old[0], old[1], digest, change)
		return [][]byte{public, secrets}, err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, ConfigKey)
}

// NotificationStatus implements api.Notifications.
func (s *Service) NotificationStatus() api.NotificationStatus {
	snap := s.Cache.Snapshot()
	c := s.configuration(snap)
	if c.err != nil {
		problem := c.err.Error() + "; nothing is sent until the file in /etc/sauh/cluster is corrected"
		return api.NotificationStatus{Targets: []api.NotificationTarget{}, Problems: []string{problem}}
	}
	record, _ := storecache.Get[core.State](snap, StateKey) // a damaged record is replaced within a second
	return api.NotificationStatusOf(c.Config, &record.Value)
}

// TestTarget implements api.Notifications. A test that succeeds clears the target's error and resumes its deliveries.
func (s *Service) TestTarget(ctx context.Context, name string) error {
	c, err := s.NotificationConfig()
	if err != nil {
		return err
	}
	if _, err := c.Target(name); err != nil {
		return err
	}
	now := time.Now()
	n := s.applyTemplates(core.Notification{
		ID: fmt.Sprintf("%d.%s", now.Unix(), rand.Text()), Time: now.Unix(), Severity: core.Info,
		Title:   "Test notification",
		Message: fmt.Sprintf("This is a test of the notification target %s, sent by node %s.", name, s.Node),
		Fields:  map[string]string{core.FieldType: core.Test, core.FieldHostname: s.Node},
		Data:    map[string]any{"target": name},
	})
	n.Title = n.Subject(s.Cluster)
	result := s.Deliver(ctx, Delivery{Target: name, Notification: n})
	if result.Error != "" {
		return fmt.Errorf("could not test target %s from node %s: %s", name, s.Node, result.Error)
	}
	if _, active := s.Cache.Snapshot().Get(StateKey); !active || !s.Quorate() {
		return nil
	}
	err = state.EditRecord(ctx, s.Store, "record a test", StateKey, func(old []byte) ([]byte, error) {
		var record core.State
		if json.Unmarshal(old, &record) != nil {
			return old, nil //nolint:nilerr // the sender replaces it
		}
		next := record.Clone()
		next.Record(core.Attempt{Target: name, At: now})
		return state.MustJSON(next), nil
	})
	if err != nil {
		s.Log.Info("test notification was sent, but not recorded", "target", name, "err", err)
	}
	return nil
}

const deliverPath, outagePath = "notify/deliver", "notify/outage"

// Register serves the requests of other nodes.
func (s *Service) Register(p *peer.Client) {
	p.Handle("peer/"+deliverPath, func(ctx context.Context, _ string, d Delivery) (Result, error) {
		return s.Deliver(ctx, d), nil
	})
	p.Handle("peer/"+outagePath, func(context.Context, string, struct{}) (bool, error) {
		return s.ReportsOutage(), nil
	})
}

// AgentPeers implements [Peers] with requests between agents.
type AgentPeers struct{ Client *peer.Client }

// Deliver implements [Peers].
func (a AgentPeers) Deliver(ctx context.Context, node string, d Delivery) (Result, error) {
	return a.Client.Call[Result](ctx, node, deliverPath, d)
}

// ReportsOutage implements [Peers].
func (a AgentPeers) ReportsOutage(ctx context.Context, node string) (bool, error) {
	return a.Client.Call[bool](ctx, node, outagePath, struct{}{})
}
