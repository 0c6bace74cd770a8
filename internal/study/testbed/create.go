package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/storage"
)

const description = "Temporary guest of `sauh study run`, which also removes it."

func (b *Testbed) create(ctx context.Context, g *Guest) (err error) {
	if g.spec.Container {
		return b.createContainer(ctx, g)
	}
	dir, err := os.MkdirTemp("", "sauh-study-")
	if err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, os.RemoveAll(dir),
			b.removeUploads(context.WithoutCancel(ctx), g.home, g.volume.uploadStorage))
	}()
	disks := []string{filepath.Join(dir, "disk.raw")}
	if err := b.writeDisk(ctx, g, disks[0]); err != nil {
		return err
	}
	if g.cloud {
		disks = []string{b.Image, disks[0]}
	}
	params := map[string]string{
		"name": b.resourceName(), "memory": strconv.Itoa(g.spec.MemoryMiB), "serial0": "socket", "vga": "serial0",
		"net0": "virtio=" + g.mac() + "," + g.network, "boot": "order=virtio0", "description": description,
	}
	if g.spec.Integrity {
		b.addIntegrityDisk(g, params)
	}
	for i, path := range disks {
		format, size, err := InspectImage(path)
		if err != nil {
			return err
		}
		source, err := b.upload(ctx, g.home, g.volume.uploadStorage, path,
			b.uploadFile(storage.Import, fmt.Sprintf("%d.%s", i, format), size))
		if err != nil {
			return err
		}
		option := g.volume.id + ":0,import-from=" + source
		if g.volume.format != "" {
			option += ",format=" + g.volume.format
		}
		params["virtio"+strconv.Itoa(i)] = option
	}
	// Ignore cancellation until the task ends; otherwise it would create the guest after the cleanup.
	ctx = context.WithoutCancel(ctx)
	err = b.Task(ctx, g.home, func(c *client.Client) (string, error) {
		return c.CreateGuest(ctx, g.home, api.CreateGuestRequest{VMID: g.ID, Start: true, Params: params})
	})
	return err
}

// writeDisk writes the disk that holds the guest's address and its ledger (the records for write verification): the
// image of the built-in test guest, or the cloud-init seed for a cloud image.
func (b *Testbed) writeDisk(ctx context.Context, g *Guest, path string) error {
	config := image.Config{IP: g.address, Gateway: g.gateway, Hostname: "probe" + g.ID.String()}
	if g.cloud {
		return image.WriteSeed(ctx, path, b.GuestBinary, config, g.mac())
	}
	if b.probeImage == "" {
		var err error
		if b.probeImage, err = image.Build(ctx, b.imageOptions()); err != nil {
			return err
		}
	}
	if err := image.Copy(path, b.probeImage); err != nil {
		return err
	}
	return image.Personalize(path, config)
}

func (b *Testbed) imageOptions() image.Options {
	o := image.Options{Guest: b.GuestBinary}
	if cache, err := os.UserCacheDir(); err == nil && os.Geteuid() != 0 {
		o.CacheDir = filepath.Join(cache, "sauh", "lab")
	}
	return o
}

// uploadFile describes an upload whose name begins with the study's resource name.
func (b *Testbed) uploadFile(content, name string, size int64) storage.File {
	return storage.File{Content: content, Name: b.resourceName() + "-" + name, Size: size, Replace: true}
}

// upload sends the file at path to a storage and returns its volume ID.
func (b *Testbed) upload(ctx context.Context, node, staging, path string, file storage.File) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	upid, err := b.API(node).Upload(ctx, node, staging, file, api.Checksum{}, f)
	if err == nil {
		err = b.Task(context.WithoutCancel(ctx), node, func(*client.Client) (string, error) { return upid, nil })
	}
	if err != nil {
		return "", fmt.Errorf("upload %s to storage %s: %w", filepath.Base(path), staging, err)
	}
	return staging + ":" + file.Content + "/" + file.Name, nil
}

// InspectImage returns the format and file size of a disk image, which must be qcow2, or raw with a partition table.
// It ignores the file name, because Ubuntu's qcow2 images end in .img.
func InspectImage(path string) (format string, size int64, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", 0, fmt.Errorf("%w: specify a downloaded cloud image, or create one with `sauh image build debian`",
			err)
	}
	head := make([]byte, 512)
	if info.Mode().IsRegular() {
		f, err := os.Open(path)
		if err != nil {
			return "", 0, err
		}
		defer f.Close()
		_, _ = f.ReadAt(head, 0) // a short file matches no format
	}
	switch {
	case string(head[:4]) == "QFI\xfb":
		return "qcow2", info.Size(), nil
	case string(head[510:]) == "\x55\xaa":
		return "raw", info.Size(), nil
	}
	return "", 0, fmt.Errorf("%s is not a qcow2 or raw disk image: unpack it if it is compressed, or use the amd64 "+
		"cloud image of Debian or Ubuntu", path)
}
