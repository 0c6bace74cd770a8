package configfiles

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// writeTimeout bounds a change that is written as a file, because a process that waits in close(2) cannot cancel it.
const writeTimeout = 10 * time.Second

// writeContext bounds a write to a file, and attributes it to root, who alone can write these files.
func (c *Service) writeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if audit.ActorOf(ctx).User == "" {
		ctx = audit.WithActor(ctx, audit.Actor{User: access.Root, From: audit.FromFile + c.Node})
	}
	return context.WithTimeout(ctx, writeTimeout)
}

// Deps are the dependencies of [Service].
type Deps struct {
	HA
	Node        string
	Log         *slog.Logger
	Store       store.Store
	Cache       *storecache.Cache
	Roster      state.Roster
	Peers       *peer.Client
	Writable    func() error // returns an error if this node must not change the configuration
	Online      func(node string) bool
	Guests      *provision.FileWriter
	Storages    *storages.Service
	Replication *replication.Scheduler
	// SDNWarnings returns the problems that prevent an SDN file from being applied.
	SDNWarnings func(file string) []string
	// CheckMigrationNetwork names the nodes without an address in the migration network.
	CheckMigrationNetwork func(context.Context, pveconf.Datacenter) error
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
	// Certificate is this node's custom certificate, and NodeCertFile the file of the one from the cluster's CA.
	Certificate  *certs.Custom
	NodeCertFile string
}

// Service applies the changes that users write to the mounted configuration files (Proxmox VE's /etc/pve). It
// implements configfs.Changer. It rejects what the API rejects; internal/cluster/configfs/DESIGN.md lists the checks.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// HA holds the services that validate and change the HA files.
type HA struct {
	Resources *haadmin.ResourceService
	Rules     *haadmin.Rules
	Fencing   *haadmin.FenceDevices
}

var _ configfs.Changer = (*Service)(nil)

// guestFile reports whether path is a guest's configuration file, or would become one.
func (c *Service) guestFile(path string) (node string, id model.VMID, ok bool) {
	node, id, ok = model.ParseGuestConfigKey(model.ConfigPrefix + path)
	return node, id, ok && !state.IsStray(c.Cache.Snapshot(), model.ConfigPrefix+path)
}

func kindAt(path string) model.GuestKind { return model.KindOfKey(model.ConfigPrefix + path) }

// Put implements configfs.Changer.
func (c *Service) Put(ctx context.Context, path string, data []byte, ifRevision int64) (revision int64, err error) {
	ctx, cancel := c.writeContext(ctx)
	defer cancel()
	defer func() { c.audit(err, "PUT", path) }()
	if strings.ContainsFunc(path, unicode.IsControl) {
		return 0, model.Invalidf("name", "a file name must not contain control characters")
	}
	if err := c.Writable(); err != nil {
		return 0, err
	}
	if data, err = c.normalize(path, data); err != nil {
		return 0, err
	}
	if node, id, ok := c.guestFile(path); ok {
		old, _ := c.Cache.Snapshot().Get(model.ConfigPrefix + path)
		if err := state.CheckGuestFile(node, id, old.Value, data); err != nil {
			return 0, err
		}
		revision, err = c.changeGuest(ctx, node, provision.FileChange{
			VMID: id, Kind: kindAt(path), Data: data, Over: ifRevision,
		})
	} else {
		// an empty file still exists
		revision, err = c.edit(ctx, path, ifRevision, func([]byte) ([]byte, error) { return notNil(data), nil })
	}
	return revision, textfile.Explain(data, err)
}

// Delete implements configfs.Changer.
func (c *Service) Delete(ctx context.Context, path string, ifRevision int64) (err error) {
	ctx, cancel := c.writeContext(ctx)
	defer cancel()
	defer func() { c.audit(err, "DELETE", path) }()
	if err := c.Writable(); err != nil {
		return err
	}
	if node, id, ok := c.guestFile(path); ok {
		_, err := c.changeGuest(ctx, node, provision.FileChange{
			VMID: id, Kind: kindAt(path), Delete: true, Over: ifRevision,
		})
		return err
	}
	if _, stored := c.Cache.Snapshot().Get(model.ConfigPrefix + path); !stored && c.Provided(path) != nil {
		return c.deleteProvided(path)
	}
	_, err = c.edit(ctx, path, ifRevision, func(old []byte) ([]byte, error) {
		if old == nil {
			return nil, model.Errorf(model.ErrNotFound, "%s does not exist", path)
		}
		return nil, nil
	})
	return err
}

// Rename implements configfs.Changer.
func (c *Service) Rename(ctx context.Context, from, to string) error {
	node, id, isGuest := c.guestFile(from)
	target, targetID, toGuest := c.guestFile(to)
	switch {
	case isGuest && toGuest && id == targetID && kindAt(from) == kindAt(to):
		err := c.moveGuest(ctx, node, provision.FileChange{VMID: id, Kind: kindAt(from), To: target})
		c.audit(err, "PUT", to)
		return err
	case isGuest:
		err := model.Errorf(configfs.ErrImmutable,
			"cannot rename the configuration file of guest %s: the guest would temporarily cease to exist", id)
		c.audit(err, "DELETE", from)
		return err
	case c.rule(from) != nil:
		return configfs.ErrMustCopy
	}
	kv, ok := c.Cache.Snapshot().Get(model.ConfigPrefix + from)
	if !ok {
		return model.Errorf(model.ErrNotFound, "%s does not exist", from)
	}
	if _, err := c.Put(ctx, to, kv.Value, configfs.Any); err != nil {
		return err
	}
	return c.Delete(ctx, from, configfs.Any)
}

func (c *Service) moveGuest(ctx context.Context, node string, change provision.FileChange) error {
	ctx, cancel := c.writeContext(ctx)
	defer cancel()
	if err := c.Writable(); err != nil {
		return err
	}
	_, err := c.changeGuest(ctx, node, change)
	return err
}

// audit logs a change and its result, as the API does. Only root can write these files.
func (c *Service) audit(err error, method, path string) {
	result := "OK"
	switch {
	case err != nil && method == "PUT":
		result = "rejected, see .errors" // the error itself may quote a secret
	case err != nil:
		result, _, _ = strings.Cut(err.Error(), "\n")
	}
	c.Log.Info("audit", "user", access.Root, "from", "file", "method", method, "path", path, "result", result)
}

// edit changes a file other than a guest configuration by compare-and-swap. f returns nil to delete it. Unless
// ifRevision is configfs.Any, the file must be at that revision.
func (c *Service) edit(
	ctx context.Context, path string, ifRevision int64, f func(old []byte) ([]byte, error),
) (revision int64, err error) {
	key, rule := model.ConfigPrefix+path, c.rule(path)
	old, _ := c.Cache.Snapshot().Get(key) // the transaction compares the revision, so a cached read is enough
	for range state.EditTries {
		if ifRevision != configfs.Any && old.ModRevision != ifRevision {
			break
		}
		if old.ModRevision != 0 && old.Value == nil {
			old.Value = []byte{}
		}
		next, err := f(old.Value)
		if err == nil {
			err = limits.CheckFile(key, old.Value, next)
		}
		if err == nil {
			err = checkSizes(path, old.Value, next)
		}
		conds := []store.Cond{{Key: key, Revision: old.ModRevision}}
		if key == state.StorageCfgKey {
			conds = append(conds, c.Storages.FileConditions(old.Value, next)...)
		}
		if err == nil && rule != nil {
			err = rule(ctx, notNil(old.Value), notNil(next))
		}
		if err == nil {
			err = c.Recoverable.CheckFile(key, next)
		}
		if err != nil {
			return 0, err
		}
		op := store.Delete(key)
		if next != nil {
			op = store.Put(key, next)
		}
		revision, err = c.Store.Txn(ctx, store.Txn{If: conds, Then: []store.Op{op}})
		if err == nil {
			c.awaitCache(ctx, revision)
			c.afterEdit(ctx, key, old.Value, next)
			return revision, nil
		}
		if !errors.Is(err, store.ErrConflict) {
			return 0, state.WriteError("write "+path, err)
		}
		if old, err = state.Read(ctx, c.Store, key); err != nil {
			return 0, state.WriteError("write "+path, err)
		}
	}
	return 0, state.WriteError("write "+path, store.ErrConflict)
}

func notNil(file []byte) []byte {
	if file == nil {
		return []byte{}
	}
	return file
}

// awaitCache waits until the store cache has a revision. A timeout is not an error, because the write has succeeded.
func (c *Service) awaitCache(ctx context.Context, revision int64) {
	if err := c.Cache.Await(ctx, revision); err != nil {
		c.Log.Info("file was written but is not yet visible on this node", "err", err)
	}
}

// afterEdit performs the same follow-up work as the API does after such a change.
func (c *Service) afterEdit(ctx context.Context, key string, old, next []byte) {
	if key == model.ConfigPrefix+c.ownFile(customChain) || key == model.ConfigPrefix+c.ownFile(customKey) {
		c.serveCertificate(ctx, next != nil, slog.LevelInfo) // before the writer's close(2) returns
	}
	if key != state.HAResourcesKey {
		return
	}
	before, _ := pveconf.ParseHAResources(old) // an invalid old file has no status or command records to delete
	after, _ := pveconf.ParseHAResources(next) // already validated
	for _, r := range before {
		if guest.FindResource(after, r.VMID) < 0 {
			c.Resources.Forget(ctx, model.HAStatusPrefix+r.SID())
			c.Resources.Forget(ctx, model.HACommandPrefix+r.SID())
		}
	}
}

// changeGuest sends the change to the guest's owner, which knows whether the guest is running and has its lock.
func (c *Service) changeGuest(ctx context.Context, node string, r provision.FileChange) (revision int64, err error) {
	if revision, err = c.callOwner(ctx, node, r); err != nil {
		return 0, err
	}
	if revision == 0 { // the change took several transactions, so read the store's current revision
		if _, revision, err = c.Store.List(ctx, model.ClusterKey, store.Linearizable); err != nil {
			return 0, state.WriteError("reload guest "+r.VMID.String()+" configuration", err)
		}
	}
	c.awaitCache(ctx, revision)
	kv, _ := c.Cache.Snapshot().Get(r.Kind.ConfigKey(node, r.VMID))
	return kv.ModRevision, nil
}

func (c *Service) callOwner(ctx context.Context, node string, r provision.FileChange) (revision int64, err error) {
	if node == c.Node {
		return c.Guests.Change(ctx, r)
	}
	// A node without quorum fails at once, instead of waiting for the owner.
	if _, err := state.Read(ctx, c.Store, model.ClusterKey); err != nil {
		return 0, state.WriteError("write the configuration of guest "+r.VMID.String(), err)
	}
	if _, err := c.Roster.Node(node); err == nil && !c.Online(node) {
		return 0, model.Errorf(model.ErrUnavailable, "node %s is offline; power it on, or wait if HA manages the "+
			"guest, or recover the guest on another node with `%s failover %s --to %s`; if the node is lost for "+
			"good, run `sauh cluster remove %[1]s --force`", node, r.Kind.Command(), r.VMID, c.Node)
	}
	return c.Peers.Call[int64](ctx, node, peerPath(r.Kind), r)
}

// Register serves the requests of nodes on which the configuration of one of this node's guests was written.
func (c *Service) Register(p *peer.Client) {
	for _, kind := range model.GuestKinds() {
		p.Handle("peer/"+peerPath(kind), func(ctx context.Context, _ string, r provision.FileChange) (int64, error) {
			r.Kind = kind
			return c.Guests.Change(ctx, r)
		})
	}
}

// peerPath returns the peer request path for a kind of guest. It differs by kind, so that a release without containers
// does not mistake a container's file for a VM's.
func peerPath(kind model.GuestKind) string {
	if kind == model.CT {
		return "config/container"
	}
	return "config/guest"
}
