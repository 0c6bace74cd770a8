package agent

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// fileRule judges a configuration file that was written by hand; a file that is not there is empty. What it said before is not judged again.
type fileRule func(ctx context.Context, old, next []byte) error

// rule is that of a path, nil for a file that nothing reads.
func (c *configFiles) rule(path string) fileRule {
	key := model.ConfigPrefix + path
	plain := func(check func(old, next []byte) error) fileRule {
		return func(_ context.Context, old, next []byte) error { return check(old, next) }
	}
	_, isGuestFirewall := parseFirewallKey(key)
	switch {
	case key == storageCfgKey:
		return c.storages.judge
	case key == haResourcesKey:
		return plain(c.resources.judge)
	case key == haRulesKey:
		return plain(c.rules.judge)
	case key == haGroupsKey:
		return plain(func(_, next []byte) error { _, err := pveconf.ParseHAGroups(next); return err })
	case key == fenceCfgKey:
		return plain(c.fencing.checkFence)
	case strings.HasPrefix(key, fenceSecretKey):
		return plain(func(_, next []byte) error {
			_, err := secretFile(strings.TrimPrefix(key, fenceSecretKey), string(next))
			return err
		})
	case key == clusterFirewallKey:
		return plain(func(_, next []byte) error { return judgeClusterFirewall(c.mirror.Snapshot(), next) })
	case isGuestFirewall:
		return plain(func(_, next []byte) error { return judgeGuestFirewall(c.mirror.Snapshot(), next) })
	case strings.HasPrefix(key, model.ConfigPrefix+"nodes/") && strings.HasSuffix(key, "/host.fw"):
		return plain(func(_, next []byte) error {
			if len(next) == 0 {
				return nil
			}
			return firewall.NodesUnfiltered()
		})
	case key == datacenterKey:
		return plain(judgeDatacenter)
	case key == replicationCfgKey:
		return plain(c.copies.judge)
	case key == cephConfKey:
		return plain(checkCephConf)
	case slices.Contains(bookKeys(), key):
		return plain(func(old, next []byte) error { return judgeBook(slices.Index(bookKeys(), key), old, next) })
	case key == caCertKey, key == caKeyKey, strings.HasPrefix(key, cephPriv+"ceph."):
		return plain(func(_, _ []byte) error { return model.Errorf(configfs.ErrFixed, "Sauh alone changes this file") })
	}
	return nil
}

// judgeDatacenter refuses lines that could not be read when they are needed. Those of Proxmox VE that have no effect here stay.
func judgeDatacenter(_, next []byte) error {
	d, err := pveconf.ParseDatacenter(next)
	if err != nil {
		return err
	}
	if _, err := d.HA(); err != nil {
		return err
	}
	_, err = d.Migration()
	return err
}
