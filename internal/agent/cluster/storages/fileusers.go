package storages

import (
	"bytes"
	"context"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// FileUsers implements api.Storages.
func (s *Service) FileUsers(_ context.Context, volid string) ([]api.FileUser, error) {
	return s.fileUsers(volid), nil
}

// fileUsers returns the guests that use a file. On a storage that is not shared, only this node's guests count, and
// those on other nodes that use a stored copy of this node's snippet.
func (s *Service) fileUsers(volid string) []api.FileUser {
	name, _ := state.VolumeStorage(volid)
	shared := s.Shared(name)
	var users []api.FileUser
	for _, g := range s.Files.List() {
		here := shared || g.Node == s.Node || s.CopiedFrom(g.ID, volid) == s.Node
		if here && bytes.Contains(g.Raw, []byte(volid)) && usesFile(g.Config, volid) {
			users = append(users, api.FileUser{VMID: g.ID, Name: g.Config.Name()})
		}
	}
	return users
}

// usesFile reports whether a configuration, its pending changes or its snapshots name an ISO image or a snippet.
func usesFile(conf *pveconf.Guest, volid string) bool {
	all := []*pveconf.Guest{conf}
	if p, err := conf.Pending(); err == nil {
		all = append(all, p.Set)
	}
	for _, section := range conf.Sections() {
		// an unreadable snapshot cannot be rolled back to, so it needs no files
		if snapshot, err := section.Config(); err == nil {
			all = append(all, snapshot)
		}
	}
	return slices.Contains(pending.Snippets(conf), volid) || slices.ContainsFunc(all, func(c *pveconf.Guest) bool {
		return slices.ContainsFunc(c.Drives(), func(d pveconf.Disk) bool { return d.CDROM && d.Volume == volid })
	})
}
