package qemuvm

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CheckCloudInit returns an error if a start could not generate the guest's cloud-init drive. It writes nothing.
func (s *Runtime) CheckCloudInit(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) error {
	d, ok := CloudInitDrive(conf)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	_, err := s.cloudInitImage(ctx, id, conf, d, set, nil)
	return err
}

// CheckSnippet returns an error if a snippet cannot be read for cloud-init.
func (s *Runtime) CheckSnippet(ctx context.Context, id model.VMID, volume string, set storages.Set) error {
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	_, err := s.Snippets.Read(ctx, id, volume, set, nil)
	return err
}
