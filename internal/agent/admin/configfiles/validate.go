package configfiles

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/core/vzdump"
)

// fileRule validates a hand-written configuration file. A missing file is empty. Content that old already had is not
// validated again.
type fileRule func(ctx context.Context, old, next []byte) error

// rule returns the rule for a path, or nil for a file that Sauh does not read.
func (c *Service) rule(path string) fileRule {
	key := model.ConfigPrefix + path
	plain := func(check func(old, next []byte) error) fileRule {
		return func(_ context.Context, old, next []byte) error { return check(old, next) }
	}
	_, isGuestFirewall := nicfilter.ParseKey(key)
	sdnKind, isSDN := sdn.KindOfFile(path)
	switch {
	case isSDN:
		return plain(func(old, next []byte) error { return sdn.CheckFile(sdnKind, old, next) })
	case key == state.StorageCfgKey:
		return c.Storages.ValidateFile
	case key == state.HAResourcesKey:
		return plain(c.Resources.ValidateFile)
	case key == state.HARulesKey:
		return plain(c.Rules.ValidateFile)
	case key == state.HAGroupsKey:
		return plain(func(_, next []byte) error { _, err := pveconf.ParseHAGroups(next); return err })
	case key == state.FenceCfgKey:
		return plain(c.Fencing.ValidateFile)
	case strings.HasPrefix(key, haadmin.FenceSecretKey):
		return plain(func(_, next []byte) error {
			_, err := haadmin.SecretFile(strings.TrimPrefix(key, haadmin.FenceSecretKey), string(next))
			return err
		})
	case key == state.ClusterFirewallKey:
		return plain(func(_, next []byte) error { return nicfilter.ValidateCluster(c.Cache.Snapshot(), next) })
	case isGuestFirewall:
		return plain(func(_, next []byte) error { return nicfilter.ValidateGuest(c.Cache.Snapshot(), next) })
	case nicfilter.IsNodeKey(key):
		return plain(func(_, next []byte) error { return nicfilter.ValidateNode(c.Cache.Snapshot(), next) })
	case key == state.DatacenterKey:
		return plain(validateDatacenter)
	case key == state.ReplicationCfgKey:
		return plain(c.Replication.ValidateFile)
	case path == vzdump.JobsFile:
		return plain(checkJobs)
	case path == vzdump.DefaultsFile:
		return plain(func(_, next []byte) error { _, _, err := vzdump.ParseDefaults(next); return err })
	case key == notify.ConfigKey, key == notify.SecretsKey:
		return plain(func(_, next []byte) error { return notify.ValidateFile(c.Cache.Snapshot(), key, next) })
	case key == images.SourcesKey:
		return plain(images.ValidateFile)
	case key == cephadmin.ConfKey:
		return plain(cephadmin.ValidateConf)
	case slices.Contains(access.Files(), path):
		return plain(func(old, next []byte) error { return accounts.ValidateFile(path, old, next) })
	case key == state.CACertKey, key == state.CAKeyKey, strings.HasPrefix(key, cephadmin.PrivPrefix+"ceph."):
		return plain(func(_, _ []byte) error {
			return model.Errorf(configfs.ErrImmutable, "this file is managed by Sauh and is read-only")
		})
	}
	return nil
}

// validateDatacenter rejects invalid values. Options without effect are kept, and reported as warnings.
func validateDatacenter(old, next []byte) error {
	d, err := pveconf.ParseDatacenter(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseDatacenter(old) // an unreadable file has no values
	return d.Check(before)
}

// checkJobs refuses new errors. A section that was invalid before may stay.
func checkJobs(old, next []byte) error {
	jobs, err := vzdump.ParseJobs(next)
	if err != nil {
		return err
	}
	before, _ := vzdump.ParseJobs(old) // an unreadable file has no sections
	return cmp.Or(jobs.CheckEdit(before), realmsync.CheckJobs(before, jobs))
}
