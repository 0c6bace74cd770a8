package archive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/core/model"
)

func (d *directory) Write(ctx context.Context, src backup.Source, o backup.WriteOptions) (backup.Result, error) {
	n, err := newName(src.Manifest, o.Compression)
	if err := cmp.Or(err, checkSource(src), checkNotes(o.Notes)); err != nil {
		return backup.Result{}, err
	}
	if err := d.create(); err != nil {
		return backup.Result{}, err
	}
	if err := d.Maintain(ctx); err != nil {
		backup.Logf(ctx, "warning: remove the leftovers of interrupted backups: %v", err)
	}
	p, err := d.begin(n)
	if err != nil {
		return backup.Result{}, err
	}
	defer p.file.Close()
	result, err := p.write(ctx, src, o)
	if err != nil {
		_ = p.discard() // if this fails, the next backup removes the leftovers
		return backup.Result{}, err
	}
	return result, nil
}

func checkSource(src backup.Source) error {
	_, hasDump := src.Files[backup.ClusterDump]
	switch {
	case (src.Type == backup.Container) != (src.Tree != nil):
		return model.Errorf(model.ErrInvalid, "an archive has the files of a container, and the disks of a VM")
	case src.Type == backup.Cluster && (!hasDump || len(src.Files) != 1 || len(src.Disks) != 0):
		return model.Errorf(model.ErrInvalid, "a backup of the cluster has only the file %s", backup.ClusterDump)
	case len(src.Files[backup.ClusterDump]) > maxClusterDump:
		return model.Errorf(model.ErrInvalid, "the cluster's configuration exceeds %d MiB", maxClusterDump>>20)
	}
	return nil
}

func (p *partial) write(ctx context.Context, src backup.Source, o backup.WriteOptions) (backup.Result, error) {
	log := &logBuffer{}
	ctx = log.tee(ctx)
	backup.Logf(ctx, "creating archive %s", p.dir.join(p.name.file))
	read, sum, err := p.writeData(ctx, src, o)
	if err != nil {
		return backup.Result{}, err
	}
	log.add("read %d bytes; the archive has %d bytes", read, sum.Size)
	if err := p.writeCompanions(o, sum, log.text.Bytes()); err != nil {
		return backup.Result{}, err
	}
	if err := backup.Confirm(ctx); err != nil {
		return backup.Result{}, err
	}
	n := p.name
	return backup.Result{Read: read, Stored: sum.Size, Info: backup.Info{
		Name: namePrefix + n.file, Type: n.typ, VMID: n.vmid, Time: n.time, Format: n.format, Size: sum.Size,
		Notes: o.Notes, Protected: o.Protected, Identity: o.Identity,
	}}, p.commit()
}

func (p *partial) writeData(ctx context.Context, src backup.Source, o backup.WriteOptions) (int64, checksum, error) {
	out := &fileWriter{dir: p.dir, file: p.file}
	read, err := encode(ctx, out, src, o)
	fileErr := out.finish(err == nil)
	return read, out.sum, cmp.Or(context.Cause(ctx), fileErr, err)
}

// encode writes an archive, and returns the number of bytes read from the guest.
func encode(ctx context.Context, out io.Writer, src backup.Source, o backup.WriteOptions) (read int64, err error) {
	if src.Type == backup.Cluster {
		o.Compression = "" // `sauh cluster restore` reads the file as it is
	}
	err = compress(ctx, out, o.Compression, o.Threads, func(w io.Writer) (err error) {
		switch src.Type {
		case backup.VM:
			read, err = writeVM(ctx, w, src)
		case backup.Container:
			read, err = tree.Write(ctx, w, *src.Tree, src.Files)
		case backup.Cluster:
			read, err = bytes.NewReader(src.Files[backup.ClusterDump]).WriteTo(w)
		}
		return err
	})
	return read, err
}

func (p *partial) writeCompanions(o backup.WriteOptions, sum checksum, log []byte) error {
	d, n := p.dir, p.name
	if err := d.setCompanion(n.file+notesSuffix, o.Notes != "", o.Notes); err != nil {
		return err
	}
	if err := d.setCompanion(n.file+protectedSuffix, o.Protected, ""); err != nil {
		return err
	}
	if err := d.writeCompanion(n.stem+logSuffix, log); err != nil {
		return err
	}
	return d.writeRecord(n, record{Checksum: &sum, Identity: o.Identity})
}

// logBuffer collects the text of an archive's log file.
type logBuffer struct{ text bytes.Buffer }

// tee returns a context whose backup.Logf also appends to j.
func (j *logBuffer) tee(ctx context.Context) context.Context {
	return backup.WithLog(ctx, func(format string, args ...any) {
		const limit = 1 << 20 // a container can cause a warning for each of its files
		if j.text.Len() < limit {
			j.add(format, args...)
		}
		backup.Logf(ctx, format, args...)
	})
}

func (j *logBuffer) add(format string, args ...any) {
	fmt.Fprintf(&j.text, "%s INFO: %s\n", time.Now().Format(time.DateTime), fmt.Sprintf(format, args...))
}
