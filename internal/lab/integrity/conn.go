package integrity

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"
)

// Path is where the guest's HTTP server mounts the [Server].
const Path = "/blocks"

const (
	bootHeader = "Boot-Id"
	// maxBlocks is the most that one request reads or writes.
	maxBlocks = 4 * clusterBlocks
	// dialTimeout is short, because a new attempt finds a restarted guest sooner than TCP's backoff does.
	dialTimeout = 2 * time.Second
)

// ErrUnavailable means that the guest is unreachable or cannot open the device, for example during its boot.
var ErrUnavailable = errors.New("disk unavailable")

// errIO means that the guest's disk failed a request.
var errIO = errors.New("I/O error in the guest")

type verb uint8

// The requests up to verbDiscard respond with the previous content of their blocks.
const (
	verbRead        verb = iota
	verbWrite            // self-describing blocks
	verbPlainZeroes      // an ordinary write of a buffer of zeroes
	verbWriteZeroes      // the disk's command, which keeps the blocks allocated
	verbUnmapZeroes      // the same, but the disk may free them
	verbDiscard
	verbFlush
	verbFence // a flush that also closes all other connections
	verbWipe  // verbUnmapZeroes of any length
)

// request is sent in little-endian order. The response is the length of an error message (32 bits), followed by that
// message or by the contents.
type request struct {
	Verb         verb
	Block, Count int64
	Run          uint64
	Version      int64
}

// conn is the client's connection to one boot of the guest.
type conn struct {
	net.Conn
	in      *bufio.Reader
	boot    string
	timeout time.Duration // of each call of do
	release func() bool
}

// connect opens a connection, which closes when ctx is done.
func (c Config) connect(ctx context.Context, timeout time.Duration) (*conn, error) {
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := c.Dial(dialCtx, "tcp", c.Target)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	cn := &conn{Conn: raw, in: bufio.NewReader(raw), timeout: timeout}
	cn.release = context.AfterFunc(ctx, func() { _ = raw.Close() })
	if err := cn.upgrade(c.Device, c.Offset+c.Size); err != nil {
		cn.close()
		return nil, fmt.Errorf("%w: open %s in guest %s: %w", ErrUnavailable, c.Device, c.Target, err)
	}
	return cn, nil
}

func (c *conn) upgrade(device string, size int64) error {
	_ = c.SetDeadline(time.Now().Add(c.timeout)) // fails only if the write does
	const format = "POST %s?device=%s&size=%d HTTP/1.1\r\nHost: guest\r\n\r\n"
	if _, err := fmt.Fprintf(c, format, Path, url.QueryEscape(device), size); err != nil {
		return err
	}
	resp, err := http.ReadResponse(c.in, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusSwitchingProtocols {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, BlockSize))
		return fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(text))
	}
	c.boot = resp.Header.Get(bootHeader)
	return nil
}

func (c *conn) close() {
	c.release()
	_ = c.Close()
}

// do executes requests in order and returns the contents of all responses. After an error the connection is unusable.
func (c *conn) do(requests ...request) ([]content, error) {
	_ = c.SetDeadline(time.Now().Add(c.timeout)) // fails only if the write does
	if err := binary.Write(c, binary.LittleEndian, requests); err != nil {
		return nil, err
	}
	var all []content
	for _, r := range requests {
		var length uint32
		if err := binary.Read(c.in, binary.LittleEndian, &length); err != nil {
			return nil, err
		}
		if length > 0 {
			text, _ := io.ReadAll(io.LimitReader(c.in, int64(length)))
			return nil, fmt.Errorf("%w: %s", errIO, text)
		}
		if r.Verb <= verbDiscard {
			all = append(all, make([]content, r.Count)...)
			if err := binary.Read(c.in, binary.LittleEndian, all[len(all)-int(r.Count):]); err != nil {
				return nil, err
			}
		}
	}
	return all, nil
}
