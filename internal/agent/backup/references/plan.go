package references

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// stepTimeout bounds the creation of one setting. The slowest is a replication job, which queries other nodes.
const stepTimeout = time.Minute

// Names mean other objects in another cluster, where a pool of the same name would admit other users.
var errOtherCluster = errors.New("the backup is from another cluster")

// Plan describes what a restore does with the references in its backup.
type Plan struct {
	*Service
	request api.GuestRestoreRequest
	saved   record
	// damage is why the record cannot be read.
	damage error
	// skip is why no reference is restored, or "".
	skip string
	// poolErr is why the guest does not return to its pool.
	poolErr error
	// started is whether the guest runs after the restore.
	started bool
}

// Plan reads the file backup.References, which may be nil, for a restore that creates or replaces a guest. It changes
// nothing.
func (s *Service) Plan(r api.GuestRestoreRequest, file []byte, replaces bool) *Plan {
	p := &Plan{Service: s, request: r}
	if file != nil {
		p.saved, p.damage = parseRecord(file)
	}
	switch {
	case r.GuestOnly:
		p.skip = "only the guest was requested"
	case replaces:
		p.skip = "a guest that is replaced keeps its current settings"
	case p.saved.UID != "" && state.IdentityIn(s.Cache.Snapshot(), p.saved.VMID).UID == p.saved.UID:
		p.skip = "guest " + p.saved.VMID.String() + " still exists, so this is a copy"
	}
	return p
}

func (p *Plan) sameCluster() bool { return p.saved.Cluster == p.Cluster }

// Pool returns the pool in which the guest is to be created: the requested one, or else its former pool if the caller
// may add it and check accepts that.
func (p *Plan) Pool(check func(pool string) error) string {
	i := slices.IndexFunc(p.saved.References, func(r reference) bool { return r.Type == api.RefPool })
	if p.poolErr = errors.New("another pool was requested"); i < 0 || p.skip != "" || p.request.Pool != "" {
		return p.request.Pool
	}
	pool := p.saved.References[i].ID
	if p.poolErr = p.mayJoin(pool, p.saved.References[i].Holders); p.poolErr == nil {
		p.poolErr = check(pool)
	}
	if p.poolErr == nil {
		p.request.Pool = pool
	}
	return p.request.Pool
}

func (p *Plan) mayJoin(pool string, formerHolders []string) error {
	book, err := p.Users()
	if err != nil {
		return err
	}
	holders := holdersOf(book, pool)
	switch {
	case !p.sameCluster():
		return errOtherCluster
	case !containsAll(holders, formerHolders) && !containsAll(formerHolders, holders): // its administrators may remain
		return errors.New("the pool now belongs to other users")
	case p.isRoot():
		return nil
	}
	return p.request.Caller.NeedAny("/pool/"+pool, "VM.Allocate", "Pool.Allocate")
}

func containsAll(list, items []string) bool {
	return !slices.ContainsFunc(items, func(item string) bool { return !slices.Contains(list, item) })
}

func (p *Plan) isRoot() bool { return p.request.Caller == nil || p.request.Caller.ID() == access.Root }

func (p *Plan) need(path, privilege string) error {
	if p.isRoot() {
		return nil
	}
	return p.request.Caller.Need(path, privilege)
}

// needOnGuest also counts the pool, which the guest joined after the caller's privileges were read.
func (p *Plan) needOnGuest(privilege string) error {
	if pool := p.request.Pool; pool != "" && p.need("/pool/"+pool, privilege) == nil {
		return nil
	}
	return p.need("/vms/"+p.request.VMID.String(), privilege)
}

// Apply creates the references of the restored guest, and logs each one that it does not create. An HA resource starts
// no guest that is not started already.
func (p *Plan) Apply(ctx context.Context, started bool, logf guest.Logf) {
	if p.damage != nil {
		logf("WARN: the backup's record of port forwards, HA, pool and jobs is invalid, so none is restored: %v",
			p.damage)
	}
	p.started = started
	present, _ := p.References(p.request.VMID) // an invalid file also fails the step that edits it
	var skipped []string
	for _, r := range p.saved.References {
		exists := slices.ContainsFunc(present, func(other api.GuestReference) bool {
			return other.Type == r.Type && (other.ID == r.ID || r.Type == api.RefReplication)
		})
		switch {
		case exists && r.Type == api.RefPool && p.poolErr == nil:
			logf("restored %s", r)
		case exists:
		case p.skip != "":
			skipped = append(skipped, r.String())
		default:
			p.step(ctx, r, logf)
		}
	}
	if len(skipped) > 0 {
		logf("NOTE: %s; not restored: %s", p.skip, strings.Join(skipped, ", "))
	}
}

func (p *Plan) step(ctx context.Context, r reference, logf guest.Logf) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	command, err := p.create(ctx, r, logf)
	if p.AwaitCache(ctx); err == nil {
		logf("restored %s", r)
		return
	}
	reason := err.Error()
	if errors.Is(err, model.ErrForbidden) {
		reason += "; ask an administrator"
	}
	logf("WARN: not restored: %s: %s; see `%s`", r, reason, command)
}

// create makes one setting, and returns the command that does so by hand.
func (p *Plan) create(ctx context.Context, r reference, logf guest.Logf) (command string, err error) {
	switch r.Type {
	case api.RefPool:
		return "sauh pool add --help", p.poolErr
	case api.RefPermissions:
		return "sauh acl --help", errors.New("a backup grants no access")
	case api.RefForward:
		return "sauh net forward add --help", p.addForward(ctx, r.Forward)
	case api.RefBackupJob, api.RefExclusion:
		return "sauh backup job --help", p.joinBackupJob(ctx, r, logf)
	case api.RefReplication:
		return "sauh replication add --help", p.addReplication(ctx, r.Values)
	case api.RefHA:
		return "sauh ha add --help", p.addHAResource(ctx, r.Values, logf)
	case api.RefHARule:
		return "sauh ha rules --help", p.joinRule(ctx, r)
	case api.RefHADependents:
		return "sauh ha set --help", errors.New("a restore does not change when other guests start")
	default:
		return "sauh version", errors.New("this release does not know the setting")
	}
}
