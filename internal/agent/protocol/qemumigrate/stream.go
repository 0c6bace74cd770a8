package qemumigrate

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/vm/qmp"
)

// keysID is the ID of the QEMU object that holds the stream's key.
const keysID = "sauh-migration"

// keyUser is the PSK identity that the source presents. Each side has only this one.
const keyUser = "sauh"

// Ciphers selects the fastest secure ciphers. QEMU's default, AES-256, makes a stream considerably slower.
const Ciphers = "NORMAL:-CIPHER-ALL:+AES-128-GCM:+CHACHA20-POLY1305"

// DHParams is the group ffdhe2048 of RFC 7919. The connections do not use it, but a QEMU that finds no group generates
// one, which takes from 150 ms to several seconds.
const DHParams = `-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
`

// newKey generates the key for one migration's stream. The nodes' daemons exchange it over their own TLS connection, so
// that no guest's process ever holds a certificate of its node.
func newKey() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // it never fails
	return hex.EncodeToString(b)
}

// streamEnd has the settings of one end of a stream.
type streamEnd struct {
	migrate.Stream
	key      string
	endpoint string         // server on the target, client on the source
	caps     map[string]any // further capabilities
	params   map[string]any // further parameters
}

// setUp configures either side. It suppresses the description that QEMU would send after the stream's end mark: if that
// were cut off, the source would fail and resume while the target completes. Without it, the end mark is the last byte,
// so once the target has read it, the source can no longer fail. A process keeps the capabilities and parameters of an
// earlier attempt, so setUp sets all of them.
func (m monitor) setUp(ctx context.Context, q QEMU, s streamEnd) error {
	err := m.do(ctx, "qom-set", map[string]any{"path": "/machine", "property": "suppress-vmdesc", "value": true}, nil)
	if err != nil {
		return err
	}
	caps := map[string]any{
		"events": true, "multifd": s.Channels > 0, "postcopy-ram": s.Postcopy,
		// With a return path, the source could fail and resume by itself after the target has everything. Post-copy
		// needs one, so the target then waits for the source's confirmation.
		"return-path": false,
	}
	params := map[string]any{"multifd-channels": max(s.Channels, 1), "multifd-compression": "none", "tls-creds": ""}
	if s.Compression != "" {
		params["multifd-compression"] = s.Compression
	}
	if s.Secure && !s.Relay && !s.Postcopy { // in post-copy, the tunnel encrypts
		if err := m.putKeys(ctx, q, s); err != nil {
			return err
		}
		params["tls-creds"] = keysID
	}
	setCapabilities := func() error {
		return m.do(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities(caps, s.caps)}, nil)
	}
	if s.Postcopy && s.endpoint == "server" {
		err = q.WithUserfaultfd(setCapabilities)
	} else {
		err = setCapabilities()
	}
	if err != nil {
		return err
	}
	maps.Copy(params, s.params)
	return m.do(ctx, "migrate-set-parameters", params, nil)
}

func capabilities(all ...map[string]any) []map[string]any {
	var list []map[string]any
	for _, caps := range all {
		for name, state := range caps {
			list = append(list, map[string]any{"capability": name, "state": state})
		}
	}
	return list
}

// putKeys gives QEMU the stream's key, replacing that of an earlier attempt.
func (m monitor) putKeys(ctx context.Context, q QEMU, s streamEnd) error {
	dir, err := q.PutKeys(ctx, keyUser+":"+s.key+"\n")
	if err != nil {
		return fmt.Errorf("migration key: %w", err)
	}
	if err := m.dropKeys(ctx); err != nil {
		return err
	}
	object := map[string]any{
		"qom-type": "tls-creds-psk", "id": keysID, "dir": dir, "endpoint": s.endpoint, "priority": Ciphers,
	}
	if s.endpoint == "client" {
		object["username"] = keyUser
	}
	return m.do(ctx, "object-add", object, nil)
}

// dropKeys deletes QEMU's key object, if it exists.
func (m monitor) dropKeys(ctx context.Context) error {
	err := m.do(ctx, "object-del", map[string]any{"id": keysID}, nil)
	if _, ok := errors.AsType[*qmp.Error](err); ok {
		return nil // there was none
	}
	return err
}

// address returns the arguments of migrate and migrate-incoming for a TCP or MPTCP connection.
func address(v qmp.Version, host, port string, mptcp bool) map[string]any {
	if !v.AtLeast(8, 2) { // a source that still runs on a version without channels
		uri := "tcp:" + net.JoinHostPort(host, port)
		if mptcp {
			uri += ",mptcp=on"
		}
		return map[string]any{"uri": uri}
	}
	addr := map[string]any{"transport": "socket", "type": "inet", "host": host, "port": port}
	if mptcp {
		addr["mptcp"] = true
	}
	return channel(addr)
}

// unixAddress returns the arguments of migrate and migrate-incoming for a Unix socket, in a form that all versions
// know.
func unixAddress(path string) map[string]any { return map[string]any{"uri": "unix:" + path} }

// channel returns the arguments that send the whole stream to one address.
func channel(addr map[string]any) map[string]any {
	return map[string]any{"channels": []any{map[string]any{"channel-type": "main", "addr": addr}}}
}

// anyAddress returns the wildcard address in the family of host.
func anyAddress(host string) string {
	if strings.Contains(host, ":") {
		return "::"
	}
	return "0.0.0.0"
}

// withSupportedOptions returns s without multipath TCP if this node's kernel does not offer it. It cannot just be
// tried: QEMU 10 refuses a second migrate-incoming after it has failed to create the socket.
func (d Deps) withSupportedOptions(s migrate.Stream) migrate.Stream {
	s.MPTCP = s.MPTCP && (d.CheckMultipath == nil || d.CheckMultipath() == nil)
	return s
}

// listenAt tries multipath TCP if wanted, then plain TCP where QEMU lacks it, and reports which one was taken.
func (m monitor) listenAt(ctx context.Context, host string, wanted bool) (mptcp bool, err error) {
	var refusal *qmp.Error
	if wanted { // listen on all addresses, because a second subflow connects to another address of this node
		if err = m.incoming(ctx, address(m.Version(), anyAddress(host), "0", true)); !errors.As(err, &refusal) {
			return true, err
		}
	}
	err = m.incoming(ctx, address(m.Version(), host, "0", false))
	if err != nil && refusal != nil {
		err = fmt.Errorf("listen with multipath TCP: %w; without it: %w", refusal, err)
	}
	return false, err
}

// incoming makes QEMU wait for a migration. QEMU keeps running after a failure, so that it can report the reason.
func (m monitor) incoming(ctx context.Context, from map[string]any) error {
	from = maps.Clone(from)
	from["exit-on-error"] = false
	return m.do(ctx, "migrate-incoming", from, nil)
}

// listen makes the target's QEMU listen on the first of hosts, or on all of them for post-copy, and returns the
// addresses.
func (m monitor) listen(
	ctx context.Context, q QEMU, hosts []string, s migrate.Stream, key string,
) (PrepareResponse, error) {
	// With late activation, only cont activates and locks the images, which is after the commit.
	err := m.setUp(ctx, q, streamEnd{
		Stream: s, key: key, endpoint: "server", caps: map[string]any{"late-block-activate": true},
	})
	if err != nil {
		return PrepareResponse{}, err
	}
	if s.Postcopy {
		return m.accept(ctx, q, hosts, key)
	}
	if s.Relay {
		return m.listenBehindRelay(ctx, q, hosts[0], s, key)
	}
	mptcp, err := m.listenAt(ctx, hosts[0], s.MPTCP)
	if err != nil {
		return PrepareResponse{}, err
	}
	return m.listenAddress(ctx, hosts[0], mptcp)
}

// listenBehindRelay starts the target's relay, and makes QEMU wait for its connections.
func (m monitor) listenBehindRelay(
	ctx context.Context, q QEMU, host string, s migrate.Stream, key string,
) (PrepareResponse, error) {
	bind := host
	if s.MPTCP { // see listenAt
		bind = anyAddress(host)
	}
	socket, port, err := q.ReceiveThroughRelay(ctx, key, bind, s)
	if err != nil {
		return PrepareResponse{}, err
	}
	return PrepareResponse{Host: host, Port: port, MPTCP: s.MPTCP}, m.incoming(ctx, unixAddress(socket))
}

// listenAddress returns the address on which QEMU has just begun to listen.
func (m monitor) listenAddress(ctx context.Context, host string, mptcp bool) (PrepareResponse, error) {
	i, err := m.info(ctx)
	if err != nil {
		return PrepareResponse{}, err
	}
	for _, a := range i.Addresses {
		if a.Type == "inet" {
			return PrepareResponse{Host: host, Port: a.Port, MPTCP: mptcp}, nil
		}
	}
	return PrepareResponse{}, fmt.Errorf("QMP query-migrate: QEMU reported no listening port")
}

// setUpSource configures a source. It does not start the copy.
func (m monitor) setUpSource(ctx context.Context, q QEMU, key string, c migrate.Config) error {
	return m.setUp(ctx, q, streamEnd{
		Stream: c.Stream, key: key, endpoint: "client",
		caps: map[string]any{"auto-converge": c.Converge == migrate.Throttle, "pause-before-switchover": c.Disks},
		params: throttle(0, map[string]any{
			"max-bandwidth": c.Bandwidth, "max-postcopy-bandwidth": c.Bandwidth,
			"downtime-limit": c.Downtime.Milliseconds(),
		}),
	})
}

// transfer starts the memory copy to an address.
func (m monitor) transfer(ctx context.Context, to map[string]any) error {
	return m.do(ctx, "migrate", to, nil)
}

// throttle adds the parameters that throttle a guest's vCPUs by percent. QEMU's auto-converge throttles in its own
// steps as soon as a guest writes fast for two rounds. So the parameters make it reach the maximum in one step, and
// that maximum is initially 1 %.
func throttle(percent int, params map[string]any) map[string]any {
	percent = max(percent, 1)
	params["cpu-throttle-initial"], params["max-cpu-throttle"] = percent, percent
	params["cpu-throttle-increment"], params["throttle-trigger-threshold"] = 99, 1
	return params
}

func (m monitor) setThrottle(ctx context.Context, percent int) error {
	return m.do(ctx, "migrate-set-parameters", throttle(percent, map[string]any{}), nil)
}

func (m monitor) setDowntime(ctx context.Context, d time.Duration) error {
	return m.do(ctx, "migrate-set-parameters", map[string]any{"downtime-limit": d.Milliseconds()}, nil)
}

// yankMigration breaks the connections to the target. It works even in the switchover, when QEMU accepts no other
// command, and which never ends if the target is unresponsive.
func (m monitor) yankMigration(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	err := m.ExecuteOOB(ctx, "yank", map[string]any{"instances": []any{map[string]any{"type": "migration"}}}, nil)
	if _, ok := errors.AsType[*qmp.Error](err); ok {
		return nil // there is no connection any more
	}
	return err
}

// slowCopy slows the copy down so that the remaining memory never fits into the downtime limit.
func (m monitor) slowCopy(ctx context.Context) error {
	return m.do(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": 4096, "downtime-limit": 0}, nil)
}
