package pve

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// The streams raw+size and qcow2+size are a file's length, as 8 bytes in little-endian order, and then its content.

// streamFormat checks the options of an export or import, and returns the format of the volume.
func (r *pveRun) streamFormat(options ...string) (storage.Format, error) {
	if err := r.checkOptions(append(options, "volume", "format", "filename", "with-snapshots")...); err != nil {
		return "", err
	}
	volid := r.params.Get("volume")
	if _, err := r.storageOf(volid); err != nil {
		return "", err
	}
	format := storage.FormatOf(volid, storage.Raw)
	switch {
	case !r.c.Local():
		return "", command.UsageError(r.cmd, "%s opens the volume itself: run it on the node", r.cmd.CommandPath())
	case r.params.Get("format") != string(format)+"+size":
		return "", command.UsageError(r.cmd, "the stream format of %s must be %s+size; to convert a disk, use "+
			"'sauh vm disk export' or 'sauh storage copy'", volid, format)
	case format == storage.Raw && r.params.Get("with-snapshots") == "1":
		return "", command.UsageError(r.cmd, "a raw+size stream cannot contain snapshots: omit --with-snapshots")
	}
	return format, nil
}

// openVolume opens a volume of this node so that no guest can use it meanwhile.
func (r *pveRun) openVolume(volid string) (*os.File, error) {
	name, err := r.storageOf(volid)
	if err != nil {
		return nil, err
	}
	path := "/nodes/" + client.LocalNode + "/storage/" + url.PathEscape(name) + "/content/" + url.PathEscape(volid)
	data, err := r.c.Call(r.ctx, "GET", path, nil)
	if err != nil {
		return nil, err
	}
	var volume struct{ Path string }
	if err := json.Unmarshal(data, &volume); err != nil {
		return nil, err
	}
	if !filepath.IsAbs(volume.Path) {
		return nil, fmt.Errorf("volumes on storage %s are not files or devices of this node; "+
			"use 'sauh vm disk export' or 'sauh vm disk import'", name)
	}
	if storage.IsBase(volid) { // it is read-only
		return os.Open(volume.Path)
	}
	f, err := os.OpenFile(volume.Path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if err := storage.LockImage(f); err != nil {
		return nil, errors.Join(fmt.Errorf("volume %s is in use: stop its guest first", volid), f.Close())
	}
	return f, nil
}

func exportVolume(r *pveRun) (err error) {
	format, err := r.streamFormat()
	if err != nil {
		return err
	}
	volid, file := r.params.Get("volume"), r.params.Get("filename")
	src, err := r.openVolume(volid)
	if err != nil {
		return err
	}
	defer src.Close()
	if h, _ := storage.ReadHeader(src); format == storage.QCOW2 && h.Backing != "" {
		return fmt.Errorf("%s is a linked clone and incomplete without its base; use 'sauh vm disk export'", volid)
	}
	size, err := src.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	out := r.env.Stdout
	if file != "-" {
		f, createErr := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if createErr != nil {
			return createErr
		}
		defer func() {
			if err = cmp.Or(err, f.Sync(), f.Close()); err != nil {
				err = errors.Join(err, os.Remove(file))
			}
		}()
		out = f
	}
	if err := binary.Write(out, binary.LittleEndian, size); err != nil {
		return err
	}
	return eachBlock(r.ctx, io.NewSectionReader(src, 0, size), size, func(block []byte, _ int64) error {
		_, err := out.Write(block)
		return err
	})
}

// eachBlock reads exactly size bytes.
func eachBlock(ctx context.Context, from io.Reader, size int64, f func(block []byte, at int64) error) error {
	buffer := make([]byte, 1<<20)
	for at := int64(0); at < size; at += int64(len(buffer)) {
		block := buffer[:min(int64(len(buffer)), size-at)]
		if _, err := io.ReadFull(from, block); err != nil {
			return fmt.Errorf("the stream announces %d bytes, but cannot be read that far: %w", size, err)
		}
		if err := cmp.Or(ctx.Err(), f(block, at)); err != nil {
			return err
		}
	}
	return nil
}

func importVolume(r *pveRun) error {
	format, err := r.streamFormat("allow-rename")
	if err != nil {
		return err
	}
	volid, in := r.params.Get("volume"), r.env.Stdin
	id, owned := pveconf.OwnerOf(volid)
	if !owned {
		return command.UsageError(r.cmd, "%s is not the ID of a disk volume, such as nas:100/vm-100-disk-0.raw", volid)
	}
	if file := r.params.Get("filename"); file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		in = f
	}
	var size int64
	if err := binary.Read(in, binary.LittleEndian, &size); err != nil || size <= 0 || size > storage.MaxSize {
		return errors.New("the input is not a stream of 'pvesm export'; to import a disk image, use 'qm disk import'")
	}
	name, _ := r.storageOf(volid) // checked above
	a := storage.Allocation{VMID: id, Name: storage.BaseName(volid), Format: format, Size: size}
	created, err := r.c.AllocateVolume(r.ctx, client.LocalNode, name, a)
	if errors.Is(err, storage.ErrExists) && r.params.Get("allow-rename") == "1" {
		a.Name = ""
		created, err = r.c.AllocateVolume(r.ctx, client.LocalNode, name, a)
	}
	if err != nil {
		return err
	}
	if err := r.fillVolume(created, format, in, size); err != nil {
		return errors.Join(err, r.c.DeleteVolume(context.WithoutCancel(r.ctx), client.LocalNode, created))
	}
	r.env.Say("successfully imported '%s'", created)
	return nil
}

// fillVolume writes a stream into a new volume, and keeps it sparse.
func (r *pveRun) fillVolume(volid string, format storage.Format, in io.Reader, size int64) error {
	to, err := r.openVolume(volid)
	if err != nil {
		return err
	}
	defer to.Close()
	if format == storage.QCOW2 {
		if err := cmp.Or(to.Truncate(0), to.Truncate(size)); err != nil {
			return err
		}
	}
	err = eachBlock(r.ctx, in, size, func(block []byte, at int64) (err error) {
		if len(bytes.TrimLeft(block, "\x00")) > 0 {
			_, err = to.WriteAt(block, at)
		}
		return err
	})
	if err == nil && format == storage.QCOW2 {
		if h, bad := storage.ReadHeader(to); bad != nil || !h.IsQCOW2 || h.Backing != "" || h.ExternalData {
			err = errors.New("the stream does not contain a self-contained qcow2 image")
		}
	}
	return cmp.Or(err, to.Sync())
}
