package agent

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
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

// judge refuses to take away a storage on which a guest has a volume, and to change more of it than a command may. One that is new, or changed, must be one that
// could be added.
func (s *storages) judge(ctx context.Context, old, next []byte) error {
	all, err := pveconf.ParseStorages(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseStorages(old) // a file that cannot be read has no storages that anybody uses
	same := func(a, b pveconf.Storage) bool {
		return a.ID == b.ID && bytes.Equal(sectionText(a.Section), sectionText(b.Section))
	}
	for i, add := range all {
		if slices.ContainsFunc(before, func(s pveconf.Storage) bool { return same(s, add) }) {
			continue
		}
		stays := slices.ContainsFunc(before, func(was pveconf.Storage) bool { return was.ID == add.ID && !moves(was, add) })
		if err := s.answers(ctx, add, !stays); err != nil {
			return err
		}
		if stays {
			continue
		}
		if err := besideOthers(add, slices.Concat(all[:i], all[i+1:])); err != nil {
			return err
		}
		if err := s.ownDirectory(ctx, add, all); err != nil {
			return err
		}
	}
	for _, was := range before {
		if slices.ContainsFunc(all, func(s pveconf.Storage) bool { return same(s, was) || s.ID == was.ID && sameVolumes(was, s) }) {
			continue
		}
		if err := s.unused(ctx, was.ID); err != nil {
			return err
		}
	}
	return nil
}

// sectionText is what a section says, wherever it stands and whatever is remarked there.
func sectionText(s pveconf.Section) []byte {
	var b bytes.Buffer
	b.WriteString(s.Type + "\n")
	for _, o := range s.Options {
		b.WriteString(o.Key + " " + o.Value + "\n")
	}
	return b.Bytes()
}

// judge passes what could be added resource by resource.
func (h *haResources) judge(old, next []byte) error {
	all, err := pveconf.ParseHAResources(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseHAResources(old) // what cannot be read protects nobody
	for _, r := range all {
		if r.Unsupported != "" || findResource(before, r.VMID) >= 0 {
			continue
		}
		if _, err := h.mayProtect(r.VMID); err != nil {
			return err
		}
	}
	return checkResources(old, next)
}

// judge refuses a new contradiction, and a rule about what is not there.
func (h *haRules) judge(old, next []byte) error {
	all, err := pveconf.ParseHARules(next)
	if err != nil {
		return err
	}
	before, err := pveconf.ParseHARules(old)
	if err != nil {
		old = []byte{}
	}
	for _, r := range all {
		if slices.ContainsFunc(before, func(b pveconf.HARule) bool {
			return b.Section.ID == r.Section.ID && bytes.Equal(sectionText(b.Section), sectionText(r.Section))
		}) {
			continue
		}
		if err := h.knownResources(r.Resources); err != nil {
			return err
		}
		if err := h.knownNodes(r.Nodes); err != nil {
			return err
		}
	}
	return h.checkRules(old, next)
}

// judge passes jobs that could be added one by one.
func (r *replication) judge(old, next []byte) error {
	all, err := pveconf.ParseReplications(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseReplications(old) // one that cannot be read copies nothing
	for _, job := range all {
		if slices.ContainsFunc(before, func(b pveconf.Replication) bool {
			return b.ID == job.ID && bytes.Equal(sectionText(b.Section), sectionText(job.Section))
		}) {
			continue
		}
		if _, err := r.section(job.Section, api.Edit{}); err != nil {
			return err
		}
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
