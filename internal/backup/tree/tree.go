// Package tree writes and reads the files of a container as the uncompressed tar stream of Proxmox VE's vzdump: the
// configuration below ./etc/vzdump, then the files with numeric owners, hard links, holes, device nodes, user
// attributes, capabilities and ACLs.
//
// Invariants: neither an archive nor a container's files can make it read or write outside the root, and any error in
// reading a file fails the backup. The package neither compresses nor mounts. Start reading with [Write].
package tree

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/ct/untar"
	"sauh.dev/sauh/internal/storage"
)

const (
	configDir = "/etc/vzdump"
	// maxConfigSize is the largest file that Proxmox VE's cluster file system holds.
	maxConfigSize = 1 << 20
	// The file backup.References is stored as a PAX comment in the header of the configuration file, which other
	// readers ignore. They would extract a separate entry into the container.
	commentRecord, referencesMark = "comment", backup.References + ":"
)

// isConfig reports whether an absolute path is reserved for the configuration.
func isConfig(name string) bool {
	return name == configDir+"/"+backup.ContainerConfig || name == configDir+"/"+backup.ContainerFirewall
}

// Files returns the configuration files at the start of the stream. An empty firewall configuration is left out.
// Errors: backup.ErrCorrupt, and model.ErrInvalid for an archive that is not a container's backup.
func Files(r io.Reader) (map[string][]byte, error) {
	in := &source{ctx: context.Background(), r: r}
	entries, files := untar.NewReader(in), map[string][]byte{}
	for range 2 {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) && !in.ended {
			break
		} else if err != nil {
			return nil, in.explain(err)
		}
		name := path.Join("/", h.Name)
		if !isConfig(name) || h.Typeflag != tar.TypeReg {
			break
		}
		if h.Size > maxConfigSize {
			return nil, model.Errorf(backup.ErrCorrupt, "the archive is corrupt: %s has %d bytes", name, h.Size)
		}
		data, err := io.ReadAll(entries)
		if err != nil {
			return nil, in.explain(err)
		}
		if base := path.Base(name); len(data) > 0 && files[base] == nil {
			files[base] = data
		}
		if text, ok := strings.CutPrefix(h.PAXRecords[commentRecord], referencesMark); ok {
			files[backup.References] = []byte(text)
		}
	}
	if files[backup.ContainerConfig] == nil {
		return nil, model.Errorf(model.ErrInvalid, "the archive does not start with .%s/%s, so it is not a container "+
			"backup; if it is a template, use `sauh ct create`", configDir, backup.ContainerConfig)
	}
	return files, nil
}

// Extract reads r to its end and creates the files in t, without the configuration. If t is nil, it only checks the
// stream. Errors: backup.ErrCorrupt, storage.ErrNoSpace, model.ErrInvalid for an unsafe entry, and those of r.
func Extract(ctx context.Context, r io.Reader, t *backup.Tree) error {
	in := &source{ctx: ctx, r: io.TeeReader(r, storage.RateLimited(ctx, io.Discard, storage.Bandwidth(ctx)))}
	if t == nil {
		return check(in)
	}
	err := template.Extract(ctx, in, t.Root, template.Options{
		IgnoreErrors: t.IgnoreErrors, Devices: true,
		Log: func(format string, args ...any) { backup.Logf(ctx, "WARN: "+format, args...) },
		// The directory is still created if the container keeps other files in it.
		Skip: func(name string) bool { return name == configDir || isConfig(name) },
	})
	var damage template.DamagedError
	switch {
	case errors.As(err, &damage):
		return in.explain(damage.Cause)
	case errors.Is(err, template.ErrNoSpace):
		return model.Errorf(storage.ErrNoSpace, "%v", err)
	case err != nil && ctx.Err() == nil && !t.IgnoreErrors:
		return fmt.Errorf("%w; to skip the files that cannot be created, use --ignore-unpack-errors", err)
	}
	return err
}

func check(in *source) error {
	for entries := untar.NewReader(in); ; {
		if _, err := entries.Next(); errors.Is(err, io.EOF) && !in.ended {
			break
		} else if err != nil {
			return in.explain(err)
		}
	}
	if _, err := io.Copy(io.Discard, in); err != nil { // the checksum of a compressed stream is at its end
		return in.explain(err)
	}
	return nil
}

// source is a stream that ends with its context. It records why it ended, which the tar reader does not report.
type source struct {
	ctx context.Context
	r   io.Reader
	// ended is set when a read has gone past the end, and failure after any other error.
	ended   bool
	failure error
	// unreported is the number of bytes read since the last report of progress.
	unreported int
}

func (s *source) Read(p []byte) (n int, err error) {
	if err = context.Cause(s.ctx); err == nil {
		n, err = s.r.Read(p)
	}
	// Report progress for the uncompressed data, because one read of the compressed file can expand to gigabytes.
	if s.unreported += n; s.unreported >= bufferSize {
		s.unreported = 0
		storage.ResetStallTimeout(s.ctx)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		s.ended = s.ended || n < len(p)
	} else if err != nil {
		s.failure = err
	}
	return n, err
}

// explain distinguishes a stream that cannot be read from one that is damaged.
func (s *source) explain(err error) error {
	if s.failure != nil {
		return s.failure
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return model.Errorf(backup.ErrCorrupt, "the archive is truncated or corrupt (%v); use another backup", err)
}
