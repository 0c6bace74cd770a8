package nfs

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"net/url"
	"path"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// probeTimeout ends the probe of an unresponsive server, so that the next probe reconnects. Package health has its own
// timeouts for declaring a storage lost.
const probeTimeout = 5 * time.Second

// Scheme is the prefix of the storage locations that [Probe] accepts.
const Scheme = "nfs:"

// Place implements storage.Probed.
func (d *Direct) Place() string {
	return (&url.URL{Scheme: strings.TrimSuffix(Scheme, ":"), Host: d.cfg.Server, Path: d.cfg.Export}).String()
}

// Probe tests an unmounted export as health.ProbeDir tests a directory: it writes a block to a file and reads it back.
// place comes from Direct.Place, and name distinguishes this node's file. A full storage passes.
func Probe(place, name string) error {
	at, err := url.Parse(place)
	if err != nil {
		return model.Invalidf("storage", "%q is not a valid export: %v", place, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	f, err := nfs3.Dial(ctx, at.Hostname(), at.Path)
	if err != nil {
		return err
	}
	defer f.Close()
	err = writeAndReadBlock(ctx, f, path.Join("/.sauh/health", name))
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil
	}
	return err
}

func writeAndReadBlock(ctx context.Context, f *nfs3.FS, name string) error {
	if err := mkdirAll(ctx, f, path.Dir(name)); err != nil {
		return err
	}
	if err := f.Create(ctx, name, 0o600); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	file, err := f.Open(ctx, name)
	if err != nil {
		return err
	}
	wrote, got := make([]byte, 4096), make([]byte, 4096)
	_, _ = rand.Read(wrote) // never fails
	if _, err := file.WriteAt(wrote, 0); err != nil {
		return err
	}
	if _, err := file.ReadAt(got, 0); err != nil {
		return err
	}
	if !bytes.Equal(wrote, got) {
		return &fs.PathError{
			Op: "read", Path: name, Err: errors.New("the data read back differs from the data written"),
		}
	}
	return nil
}
