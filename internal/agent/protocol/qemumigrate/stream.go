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

// keysID is the id of QEMU's object that holds the key of a stream.
const keysID = "sauh-migration"

// keyUser is the name under which the source shows the key. Both sides know but one.
const keyUser = "sauh"

// Ciphers are the fastest that are safe: with the cipher that QEMU takes by itself, AES-256, a stream is half as fast again.
const Ciphers = "NORMAL:-CIPHER-ALL:+AES-128-GCM:+CHACHA20-POLY1305"

// DHParams are ffdhe2048 of RFC 7919. The connections do without it, but a QEMU that finds no group makes one of its own, which takes from 150 ms to seconds.
const DHParams = `-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
`

// newKey makes the key of one migration's stream. The two agents exchange it over their own connection, which the cluster's
// certificates protect, so that no guest's process ever holds a certificate of its node.
func newKey() string {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // it never fails
	return hex.EncodeToString(b)
}

// side is what one end of a stream needs besides what both agreed on.
type side struct {
	migrate.Stream
	key      string
	endpoint string         // server on the target, client on the source
	caps     map[string]any // further capabilities
	params   map[string]any // further parameters
}

// setUp prepares either side. After the stream's end mark QEMU would send a description
// of it, which the target may miss without noticing while the source fails and resumes: without
// the description, the end mark is the last byte, and a target that has it has a source that cannot fail.
// A process keeps capabilities and parameters of an earlier attempt, so all are set.
func (m monitor) setUp(ctx context.Context, q QEMU, s side) error {
	err := m.do(ctx, "qom-set", map[string]any{"path": "/machine", "property": "suppress-vmdesc", "value": true}, nil)
	if err != nil {
		return err
	}
	caps := map[string]any{
		"events": true, "multifd": s.Channels > 0, "postcopy-ram": s.Postcopy,
		// With a return path the source could fail, and resume by itself, after the target has everything. Post-copy needs one, and the
		// target then waits for the source's word.
		"return-path": false,
	}
	params := map[string]any{"multifd-channels": max(s.Channels, 1), "multifd-compression": "none", "tls-creds": ""}
	if s.Compression != "" {
		params["multifd-compression"] = s.Compression
	}
	if s.Secure && !s.Postcopy { // or the stream is encrypted on its way
		if err := m.putKeys(ctx, q, s); err != nil {
			return err
		}
		params["tls-creds"] = keysID
	}
	setCapabilities := func() error {
		return m.do(ctx, "migrate-set-capabilities", map[string]any{"capabilities": capabilities(caps, s.caps)}, nil)
	}
	if s.Postcopy && s.endpoint == "server" {
		err = q.WithFaults(setCapabilities)
	} else {
		err = setCapabilities()
	}
	if err != nil {
		return err
	}
	for k, v := range s.params {
		params[k] = v
	}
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

// putKeys gives QEMU the stream's key, in place of that of an earlier attempt.
func (m monitor) putKeys(ctx context.Context, q QEMU, s side) error {
	dir, err := q.PutKeys(ctx, keyUser+":"+s.key+"\n")
	if err != nil {
		return fmt.Errorf("migration key: %w", err)
	}
	if err := m.dropKeys(ctx); err != nil {
		return err
	}
	object := map[string]any{"qom-type": "tls-creds-psk", "id": keysID, "dir": dir, "endpoint": s.endpoint, "priority": Ciphers}
	if s.endpoint == "client" {
		object["username"] = keyUser
	}
	return m.do(ctx, "object-add", object, nil)
}

// dropKeys has QEMU forget the key, if it has one.
func (m monitor) dropKeys(ctx context.Context) error {
	var refusal *qmp.Error
	err := m.do(ctx, "object-del", map[string]any{"id": keysID}, nil)
	if errors.As(err, &refusal) {
		return nil // there was none
	}
	return err
}

// address is the argument of migrate and migrate-incoming for a TCP or MPTCP connection.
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

// channel has everything go over one address.
func channel(addr map[string]any) map[string]any {
	return map[string]any{"channels": []any{map[string]any{"channel-type": "main", "addr": addr}}}
}

// anyAddress stands for all addresses of a node, in the family of host.
func anyAddress(host string) string {
	if strings.Contains(host, ":") {
		return "::"
	}
	return "0.0.0.0"
}

// usable returns s without multipath TCP if this node's kernel does not offer it. Trying is not an option: QEMU 10
// refuses a second migrate-incoming after it has failed to create the socket.
func (d Deps) usable(s migrate.Stream) migrate.Stream {
	s.MPTCP = s.MPTCP && (d.CheckMultipath == nil || d.CheckMultipath() == nil)
	return s
}

// listenAt tries multipath TCP if wanted, then plain TCP where QEMU lacks it, and reports which one was taken.
func (m monitor) listenAt(ctx context.Context, host string, wanted bool) (mptcp bool, err error) {
	var refusal *qmp.Error
	if wanted { // a second path is joined at another address of this node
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

// incoming has QEMU wait for a guest. It stays after a failure, so that it can say why.
func (m monitor) incoming(ctx context.Context, from map[string]any) error {
	from = maps.Clone(from)
	from["exit-on-error"] = false
	return m.do(ctx, "migrate-incoming", from, nil)
}

// listen has a process that waits for a guest listen at the first of hosts, in post-copy at all of them, and returns where it does.
func (m monitor) listen(ctx context.Context, q QEMU, hosts []string, s migrate.Stream, key string) (PrepareAnswer, error) {
	// Late activation: the images are taken, and locked, by cont, that is after the guest changed hands.
	err := m.setUp(ctx, q, side{Stream: s, key: key, endpoint: "server", caps: map[string]any{"late-block-activate": true}})
	if err != nil {
		return PrepareAnswer{}, err
	}
	if s.Postcopy {
		return m.accept(ctx, q, hosts, key)
	}
	mptcp, err := m.listenAt(ctx, hosts[0], s.MPTCP)
	if err != nil {
		return PrepareAnswer{}, err
	}
	return m.listens(ctx, hosts[0], mptcp)
}

// listens is the port that was opened last.
func (m monitor) listens(ctx context.Context, host string, mptcp bool) (PrepareAnswer, error) {
	i, err := m.info(ctx)
	if err != nil {
		return PrepareAnswer{}, err
	}
	for _, a := range i.Addresses {
		if a.Type == "inet" {
			return PrepareAnswer{Host: host, Port: a.Port, MPTCP: mptcp}, nil
		}
	}
	return PrepareAnswer{}, fmt.Errorf("QMP query-migrate: QEMU reported no listening port")
}

// offer sets a source up to copy. Until transfer nothing is copied.
func (m monitor) offer(ctx context.Context, q QEMU, key string, c migrate.Config) error {
	return m.setUp(ctx, q, side{
		Stream: c.Stream, key: key, endpoint: "client",
		caps: map[string]any{"auto-converge": c.Converge == migrate.Throttle, "pause-before-switchover": c.Disks},
		params: throttle(0, map[string]any{
			"max-bandwidth": c.Bandwidth, "max-postcopy-bandwidth": c.Bandwidth, "downtime-limit": c.Downtime.Milliseconds(),
		}),
	})
}

// transfer begins to copy to an address.
func (m monitor) transfer(ctx context.Context, to map[string]any) error {
	return m.do(ctx, "migrate", to, nil)
}

// throttle adds the parameters that slow a guest's processors down by percent. QEMU does it by itself, in steps of its own, as soon as a
// guest writes fast for two rounds: so the step is the whole way, and at first there is next to none.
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

// breakOff breaks the connections to the target. QEMU does that also while it sends the last part of the memory, when it hears nothing else; to a target that
// is silent that part never goes out.
func (m monitor) breakOff(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	var refusal *qmp.Error
	err := m.ExecuteNow(ctx, "yank", map[string]any{"instances": []any{map[string]any{"type": "migration"}}}, nil)
	if errors.As(err, &refusal) {
		return nil // there is none any more
	}
	return err
}

// brake lets the copy go on so slowly that the rest never fits into the limit.
func (m monitor) brake(ctx context.Context) error {
	return m.do(ctx, "migrate-set-parameters", map[string]any{"max-bandwidth": 4096, "downtime-limit": 0}, nil)
}
