package provision

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// CheckContainers returns an error if a lab on this machine cannot run containers.
func CheckContainers() error {
	for _, device := range []string{"/dev/loop-control", "/dev/fuse"} {
		if _, err := os.Stat(device); err != nil {
			return fmt.Errorf("containers require %s, which this machine lacks", device)
		}
	}
	return CheckPrograms([]Program{
		{"lxc-start", "lxc"},
		{"newuidmap", "uidmap"},
		{"fusermount3", "fuse3"},
		{"mke2fs", "e2fsprogs"},
		{"qemu-storage-daemon", "qemu-system-common"},
		{"busybox", "busybox-static"},
	}...)
}

// AllowContainers returns nil if the node of c accepts container volumes on the storage named volumes, and templates
// on the shared directory. Otherwise it adds a missing content type and returns an error, so callers repeat it.
func AllowContainers(ctx context.Context, c *client.Client, volumes string) error {
	all, err := c.Storages(ctx, client.LocalNode)
	if err != nil {
		return err
	}
	for _, need := range [][2]string{{volumes, storage.RootDir}, {dirStorage, storage.Template}} {
		name, content := need[0], need[1]
		i := slices.IndexFunc(all, func(s api.StorageInfo) bool { return s.Storage == name })
		if i < 0 {
			return model.Errorf(model.ErrNotFound, "storage %s does not exist", name)
		}
		if slices.Contains(strings.Split(all[i].Content, ","), content) {
			continue
		}
		if err := c.SetStorage(ctx, name, api.Edit{
			Set: map[string]string{"content": all[i].Content + "," + content},
		}); err != nil {
			return fmt.Errorf("add the content type %s to storage %s: %w", content, name, err)
		}
		return fmt.Errorf("the content type %s was just added to storage %s", content, name)
	}
	return nil
}
