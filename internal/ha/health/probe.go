package health

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	core "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
)

const (
	probeRequest = "probe"
	okResponse   = "ok"
	errorPrefix  = "error "
	// inconclusivePrefix precedes the text of a core.ErrNotProbed.
	inconclusivePrefix = "untried "
	// probeSize is the number of bytes that a probe writes. O_DIRECT requires whole blocks, and no storage has larger
	// ones.
	probeSize = 4096
)

// Serve is the main loop of a child. It runs one probe for each request on in, until EOF. EOF also cancels the probe in
// progress, so that the programs that it runs do not outlive the child.
func Serve(in io.Reader, out io.Writer, probe func(context.Context) error) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	requests := bufio.NewScanner(in)
	lines := make(chan string)
	go func() { // runs until EOF or process exit
		defer close(lines)
		defer cancel()
		for requests.Scan() {
			select {
			case lines <- requests.Text():
			case <-ctx.Done():
				return
			}
		}
	}()
	for line := range lines {
		if line != probeRequest {
			return fmt.Errorf("unknown request %.40q: only %q is supported", line, probeRequest)
		}
		response := okResponse
		if err := probe(ctx); errors.Is(err, core.ErrNotProbed) {
			response = inconclusivePrefix + strconv.Quote(err.Error())
		} else if err != nil {
			response = errorPrefix + strconv.Quote(err.Error())
		}
		if _, err := fmt.Fprintln(out, response); err != nil {
			return fmt.Errorf("write response: %w", err)
		}
	}
	return requests.Err()
}

// ProbeDir writes a block to its own file in dir and reads it back, bypassing the page cache so that the storage itself
// must respond. name must be unique among all nodes that use the storage, including those of other clusters. A full
// storage passes. ProbeDir can hang indefinitely, so call it in a child process.
//
// dir must exist. The caller must check that it is not an empty mount point.
func ProbeDir(dir, name string) error {
	// O_DIRECT requires alignment
	buf, err := unix.Mmap(-1, 0, 2*probeSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return fmt.Errorf("allocate memory: %w", err)
	}
	defer func() { _ = unix.Munmap(buf) }()
	if _, err := os.Stat(dir); err != nil {
		return err
	}
	path := filepath.Join(dir, ".sauh", "health", name)
	wrote, got := buf[:probeSize], buf[probeSize:]
	if _, err := rand.Read(wrote); err != nil {
		return fmt.Errorf("generate test block: %w", err)
	}
	err = os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = transfer(path, os.O_WRONLY|os.O_CREATE|unix.O_DSYNC, wrote, unix.Pwrite)
	}
	switch {
	case errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT):
		return nil
	case err != nil:
		return err
	}
	if err := transfer(path, os.O_RDONLY, got, unix.Pread); err != nil {
		return err
	}
	if !bytes.Equal(wrote, got) {
		return &fs.PathError{
			Op: "read", Path: path, Err: errors.New("the data read back differs from the data written"),
		}
	}
	return nil
}

// transfer opens path, with O_DIRECT if the file system supports it, and reads or writes b.
func transfer(path string, flags int, b []byte, move func(fd int, p []byte, off int64) (int, error)) (err error) {
	f, err := os.OpenFile(path, flags|unix.O_DIRECT, 0o600)
	if errors.Is(err, unix.EINVAL) {
		f, err = os.OpenFile(path, flags, 0o600)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	// Without O_DIRECT, this forces the read to reach the storage. With it, it is harmless.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	n, err := move(int(f.Fd()), b, 0)
	if err == nil && n != len(b) {
		err = fmt.Errorf("only %d of %d bytes were transferred", n, len(b))
	}
	if err != nil {
		return &fs.PathError{Op: "probe", Path: path, Err: err}
	}
	return nil
}

// parseResponse converts a line from the child into the probe's result.
func parseResponse(line string) error {
	if line == okResponse {
		return nil
	}
	word, text, _ := strings.Cut(line, " ")
	text, err := strconv.Unquote(text)
	switch {
	case err != nil:
	case word+" " == errorPrefix:
		return errors.New(text)
	case word+" " == inconclusivePrefix:
		return model.Errorf(core.ErrNotProbed, "%s", text)
	}
	return fmt.Errorf("invalid response from the probe: %.80q", line)
}
