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

// errOtherCluster refuses settings that refer to an object by name. In another cluster, a pool with the same name would
// give other users access to the guest.
var errOtherCluster = errors.New("the backup is from another cluster")

// Plan describes what a restore does with the references in its backup: the cluster settings that refer to the guest,
// such as its HA resource.
type Plan struct {
	*Service
	request api.GuestRestoreRequest
	saved   record
	// parseErr is why the backup's record cannot be read.
	parseErr error
	// skipReason is why no reference is restored, or "".
	skipReason string
	// poolErr is why the guest does not return to its pool.
	poolErr error
	// started is whether the guest runs after the restore.
	started bool
}

// Plan parses file, the content of backup.References, for a restore that creates or replaces a guest. file may be nil.
// Plan changes nothing.
func (s *Service) Plan(r api.GuestRestoreRequest, file []byte, replaces bool) *Plan {
	p := &Plan{Service: s, request: r}
	if file != nil {
		p.saved, p.parseErr = parseRecord(file)
	}
	switch {
	case r.GuestOnly:
		p.skipReason = "only the guest was requested"
	case replaces:
		p.skipReason = "a guest that is replaced keeps its current settings"
	case p.saved.UID != "" && state.IdentityIn(s.Cache.Snapshot(), p.saved.VMID).UID == p.saved.UID:
		p.skipReason = "guest " + p.saved.VMID.String() + " still exists, so this is a copy"
	}
	return p
}

func (p *Plan) sameCluster() bool { return p.saved.Cluster == p.Cluster }

// Pool returns the pool in which the guest is to be created: the requested one, or else its former pool if the caller
// may add it and check accepts that.
func (p *Plan) Pool(check func(pool string) error) string {
	i := slices.IndexFunc(p.saved.References, func(r reference) bool { return r.Type == api.RefPool })
	if p.poolErr = errors.New("another pool was requested"); i < 0 || p.skipReason != "" || p.request.Pool != "" {
		return p.request.Pool
	}
	pool := p.saved.References[i].ID
	if p.poolErr = p.checkPoolAllowed(pool, p.saved.References[i].Holders); p.poolErr == nil {
		p.poolErr = check(pool)
	}
	if p.poolErr == nil {
		p.request.Pool = pool
	}
	return p.request.Pool
}

func (p *Plan) checkPoolAllowed(pool string, formerHolders []string) error {
	users, err := p.Users()
	if err != nil {
		return err
	}
	holders := holdersOf(users, pool)
	switch {
	case !p.sameCluster():
		return errOtherCluster
	// if neither set contains the other, the name was reused, even if some administrators are in both
	case !containsAll(holders, formerHolders) && !containsAll(formerHolders, holders):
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

func (p *Plan) requirePrivilege(path, privilege string) error {
	if p.isRoot() {
		return nil
	}
	return p.request.Caller.Need(path, privilege)
}

// requirePrivilegeOnGuest also accepts the privilege on the pool, which the guest joined after the caller's privileges
// were read.
func (p *Plan) requirePrivilegeOnGuest(privilege string) error {
	if pool := p.request.Pool; pool != "" && p.requirePrivilege("/pool/"+pool, privilege) == nil {
		return nil
	}
	return p.requirePrivilege("/vms/"+p.request.VMID.String(), privilege)
}

// Apply creates the references of the restored guest, and logs each one that it does not create. It never makes HA
// start a guest that the restore has not started.
func (p *Plan) Apply(ctx context.Context, started bool, logf guest.Logf) {
	if p.parseErr != nil {
		logf("WARN: the backup's record of port forwards, HA, pool and jobs is invalid, so none is restored: %v",
			p.parseErr)
	}
	p.started = started
	// the error can be ignored: an invalid file also fails the step that edits it
	present, _ := p.References(p.request.VMID)
	var skipped []string
	for _, r := range p.saved.References {
		exists := slices.ContainsFunc(present, func(other api.GuestReference) bool {
			return other.Type == r.Type && (other.ID == r.ID || r.Type == api.RefReplication)
		})
		switch {
		case exists && r.Type == api.RefPool && p.poolErr == nil:
			logf("restored %s", r)
		case exists:
		case p.skipReason != "":
			skipped = append(skipped, r.String())
		default:
			p.restoreReference(ctx, r, logf)
		}
	}
	if len(skipped) > 0 {
		logf("NOTE: %s; not restored: %s", p.skipReason, strings.Join(skipped, ", "))
	}
}

func (p *Plan) restoreReference(ctx context.Context, r reference, logf guest.Logf) {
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

// create creates one setting, and returns the command with which a user can create it manually.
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
