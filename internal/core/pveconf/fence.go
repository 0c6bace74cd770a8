package pveconf

import (
	"encoding/hex"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Types of the sections of ha/fence.cfg.
const (
	FenceIPMI    = "ipmi"
	FenceRedfish = "redfish"
	FenceCeph    = "ceph" // blocklist
)

// FenceMethod is one section of ha/fence.cfg: a way to ensure that a node's guests can no longer write. Self-fencing,
// by the expiry of the node's lease and by its watchdog, needs no section.
type FenceMethod struct {
	Type string
	ID   string
	// Nodes are the nodes that the method can fence: exactly one for a BMC. For ceph, an empty list means all.
	Nodes []string
	// Order ranks the methods. Those with the same number run in parallel, and a higher number is tried only after all
	// lower ones have failed.
	Order int
	// Delay is the wait before fencing, which breaks the tie when two nodes fence each other.
	Delay time.Duration
	// AskTimeout bounds a query of the power status. Timeout bounds fencing, including the verification that the power
	// is off.
	AskTimeout, Timeout time.Duration
	Disable             bool
	Comment             string

	// BMC options.

	Address      string // host:port
	User         string
	PasswordFile string // path below priv/, "priv/fence/n2"
	// UUID is the system UUID that the BMC must report. "" means the node's own, and "any" disables the check.
	UUID string
	// VerifyGap is the time between the two readings that confirm power off. With 0, the result of the fence test is
	// used.
	VerifyGap time.Duration
	Cipher    int // IPMI cipher suite: 17, 3, or 0 to try both in that order

	// Redfish options.

	Fingerprint string // SHA-256 of the BMC's certificate, 64 hexadecimal digits
	System      string // path of the ComputerSystem; "" if the BMC has only one
	Session     bool   // log in, rather than sending the password with each request
	LegacyTLS   bool   // also offer RSA key exchange

	// Ceph options.

	Storages []string // the storages on this Ceph cluster
	Conf     string   // configuration file
	CephUser string   // without "client."

	// Unsupported is the reason why Sauh cannot use the method, or "". Such a section is kept unchanged.
	Unsupported string
	// Section is the source section. It preserves order, comments and unknown keys.
	Section Section
}

// Name returns the method's display name, such as "redfish: n2-bmc".
func (m FenceMethod) Name() string { return m.Type + ": " + m.ID }

// For reports whether the method is usable and applies to node.
func (m FenceMethod) For(node string) bool {
	return m.Unsupported == "" && !m.Disable && (len(m.Nodes) == 0 || slices.Contains(m.Nodes, node))
}

// Defaults of ha/fence.cfg. A BMC responds within a few hundred milliseconds and takes one to five seconds to switch
// the power.
const (
	fenceAskTimeout = 5 * time.Second
	fenceTimeout    = 10 * time.Second
)

// ParseFence parses ha/fence.cfg. Sections of an unknown type are returned with Unsupported set. Any other problem,
// including an unknown key, is a *model.InvalidError with the line number.
func ParseFence(text []byte) ([]FenceMethod, error) {
	f, err := ParseSections(text)
	if err != nil {
		return nil, err
	}
	var out []FenceMethod
	for _, s := range f.Sections {
		m, err := FenceFromSection(s)
		if err != nil {
			return nil, err
		}
		for _, o := range out {
			if o.ID == m.ID {
				return nil, invalidLine(s.Line, s.Type, "%s is already defined in line %d; rename one of the two",
					s.ID, o.Section.Line)
			}
		}
		out = append(out, m)
	}
	return out, nil
}

// fenceKeys returns the keys of a type, or nil for an unknown type.
func fenceKeys(typ string) []string {
	common := []string{"order", "delay", "timeout", "ask-timeout", "disable", "comment"}
	bmc := append([]string{"node", "address", "user", "password-file", "uuid", "verify-gap"}, common...)
	switch typ {
	case FenceIPMI:
		return append(bmc, "cipher")
	case FenceRedfish:
		return append(bmc, "fingerprint", "system", "auth", "tls")
	case FenceCeph:
		return append([]string{"nodes", "storages", "conf", "user"}, common...)
	}
	return nil
}

// FenceFromSection reads one section of ha/fence.cfg; errors as ParseFence.
func FenceFromSection(s Section) (FenceMethod, error) {
	m := FenceMethod{Type: s.Type, ID: s.ID, Section: s}
	keys := fenceKeys(s.Type)
	if keys == nil {
		m.Unsupported = "fence device type " + strconv.Quote(s.Type) +
			" is not supported by this version; use ipmi, redfish or ceph"
		return m, nil
	}
	for _, o := range s.Options {
		// A misspelled key must not be ignored silently.
		if !slices.Contains(keys, o.Key) {
			return FenceMethod{}, invalidLine(o.Line, o.Key, "not a valid option for type %s; use %s",
				s.Type, strings.Join(keys, ", "))
		}
	}
	if err := m.readCommon(s); err != nil {
		return FenceMethod{}, err
	}
	read := m.readBMC
	if s.Type == FenceCeph {
		read = m.readCeph
	}
	if err := read(s); err != nil {
		return FenceMethod{}, err
	}
	return m, nil
}

func (m *FenceMethod) readCommon(s Section) error {
	var err error
	if v, ok := s.Get("order"); ok {
		if m.Order, err = strconv.Atoi(v); err != nil || m.Order < 0 || m.Order > 99 {
			return s.invalid("order",
				"invalid order %q; use 0 to 99 (fence devices with the same order run in parallel)", v)
		}
	}
	if m.Delay, err = s.seconds("delay", 0, 0, time.Minute); err != nil {
		return err
	}
	if m.Timeout, err = s.seconds("timeout", fenceTimeout, 100*time.Millisecond, 5*time.Minute); err != nil {
		return err
	}
	if m.AskTimeout, err = s.seconds("ask-timeout", fenceAskTimeout, 100*time.Millisecond, time.Minute); err != nil {
		return err
	}
	if m.Disable, err = s.boolean("disable", false); err != nil {
		return err
	}
	m.Comment, _ = s.Get("comment")
	return nil
}

func (m *FenceMethod) readBMC(s Section) error {
	node, _ := s.Get("node")
	if !nodeWord.MatchString(node) {
		return s.invalid("node", "invalid node name %q; a BMC belongs to exactly one node, as in \"node n2\"", node)
	}
	m.Nodes = []string{node}
	if err := m.readAddress(s); err != nil {
		return err
	}
	if m.User, _ = s.Get("user"); m.User == "" {
		return s.invalid("user", "%s requires a user", m.ID)
	}
	m.PasswordFile, _ = s.Get("password-file")
	if !strings.HasPrefix(m.PasswordFile, "priv/") || path.Clean(m.PasswordFile) != m.PasswordFile {
		return s.invalid("password-file",
			"invalid password file %q; passwords must be stored in separate files under priv/, such as "+
				"priv/fence/%s", m.PasswordFile, m.ID)
	}
	if v, ok := s.Get("uuid"); ok {
		if m.UUID = strings.ToLower(v); m.UUID != "any" && !isUUID(m.UUID) {
			return s.invalid("uuid", "invalid system UUID %q; use the UUID that the BMC reports, or any", v)
		}
	}
	var err error
	if m.VerifyGap, err = s.seconds("verify-gap", 0, 50*time.Millisecond, time.Minute); err != nil {
		return err
	}
	if m.VerifyGap >= m.Timeout {
		return s.invalid("verify-gap", "must be shorter than the timeout of %v", m.Timeout)
	}
	if s.Type == FenceIPMI {
		return m.readIPMI(s)
	}
	return m.readRedfish(s)
}

// readAddress takes a host with or without a port.
func (m *FenceMethod) readAddress(s Section) error {
	port := map[string]string{FenceIPMI: "623", FenceRedfish: "443"}[s.Type]
	v, _ := s.Get("address")
	host := v
	if inside, rest, ok := strings.Cut(strings.TrimPrefix(v, "["), "]"); ok && strings.HasPrefix(v, "[") {
		host = inside
		if rest != "" {
			port = strings.TrimPrefix(rest, ":")
		}
	} else if h, p, ok := strings.Cut(v, ":"); ok && !strings.Contains(p, ":") {
		host, port = h, p
	}
	n, err := strconv.Atoi(port)
	if err != nil || n < 1 || n > 65535 || host == "" || strings.ContainsAny(host, "/@ []") {
		return s.invalid("address", "invalid address %q; use a host name or IP address, optionally followed by :port",
			v)
	}
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	m.Address = host + ":" + strconv.Itoa(n)
	return nil
}

func (m *FenceMethod) readIPMI(s Section) error {
	switch v, ok := s.Get("cipher"); {
	case !ok:
	case v == "3":
		m.Cipher = 3
	case v == "17":
		m.Cipher = 17
	default:
		return s.invalid("cipher", "invalid cipher suite %q; use 17 or 3, which provide authentication and encryption",
			v)
	}
	return nil
}

func (m *FenceMethod) readRedfish(s Section) error {
	v, _ := s.Get("fingerprint")
	digits := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(strings.ToLower(v), "sha256:"), ":", ""))
	if b, err := hex.DecodeString(digits); err != nil || len(b) != 32 {
		return s.invalid("fingerprint",
			"invalid SHA-256 certificate fingerprint %q; "+
				"obtain it with `openssl x509 -noout -fingerprint -sha256`", v)
	}
	m.Fingerprint = digits
	m.System, _ = s.Get("system")
	if m.System != "" && (!strings.HasPrefix(m.System, "/redfish/") || path.Clean(m.System) != m.System) {
		return s.invalid("system", "invalid system path %q; use a path such as /redfish/v1/Systems/1", m.System)
	}
	switch v, ok := s.Get("auth"); {
	case !ok, v == "basic":
	case v == "session":
		m.Session = true
	default:
		return s.invalid("auth", "invalid value %q; use basic or session", v)
	}
	switch v, ok := s.Get("tls"); {
	case !ok, v == "modern":
	case v == "legacy":
		m.LegacyTLS = true
	default:
		return s.invalid("tls", "invalid value %q; use modern or legacy", v)
	}
	return nil
}

func (m *FenceMethod) readCeph(s Section) error {
	m.Nodes = s.list("nodes")
	for _, n := range m.Nodes {
		if !nodeWord.MatchString(n) {
			return s.invalid("nodes", "invalid node name %q; separate names with commas", n)
		}
	}
	m.Storages = s.list("storages")
	if len(m.Storages) == 0 {
		return s.invalid("storages", "%s requires a comma-separated list of the storages on this Ceph cluster", m.ID)
	}
	for _, id := range m.Storages {
		if !storageID.MatchString(id) {
			return s.invalid("storages", "invalid storage name %q", id)
		}
	}
	m.Conf, _ = s.Get("conf")
	if m.Conf == "" {
		m.Conf = "/etc/ceph/ceph.conf"
	}
	if !path.IsAbs(m.Conf) {
		return s.invalid("conf", "%q is not an absolute path", m.Conf)
	}
	m.CephUser = "admin"
	if v, ok := s.Get("user"); ok {
		m.CephUser = strings.TrimPrefix(v, "client.")
	}
	if m.CephUser == "" || strings.HasPrefix(m.CephUser, "-") || strings.ContainsAny(m.CephUser, " \t") {
		return s.invalid("user", "invalid Ceph user %q", m.CephUser)
	}
	return nil
}

// seconds reads a number of seconds, "2" or "0.4".
func (s Section) seconds(key string, absent, least, most time.Duration) (time.Duration, error) {
	v, ok := s.Get(key)
	if !ok {
		return absent, nil
	}
	f, err := strconv.ParseFloat(v, 64)
	d := time.Duration(f * float64(time.Second))
	if err != nil || !(f >= 0 && f <= 1e6) || d < least || d > most {
		return 0, s.invalid(key, "invalid value %q; use %v to %v seconds", v, least.Seconds(), most.Seconds())
	}
	return d, nil
}

func isUUID(s string) bool {
	b, err := hex.DecodeString(strings.ReplaceAll(s, "-", ""))
	return err == nil && len(b) == 16 && len(s) == 36
}

// FenceNodes returns an error if a method names a node that is not in known.
func FenceNodes(methods []FenceMethod, known []string) error {
	for _, m := range methods {
		for _, n := range m.Nodes {
			if !slices.Contains(known, n) {
				key := "node"
				if m.Type == FenceCeph {
					key = "nodes"
				}
				return m.Section.invalid(key, "node '%s' does not exist; available nodes: %s",
					n, strings.Join(known, ", "))
			}
		}
	}
	return nil
}

// FenceStorages returns an error if a method names a storage that is not in known.
func FenceStorages(methods []FenceMethod, known []string) error {
	for _, m := range methods {
		for _, s := range m.Storages {
			if !slices.Contains(known, s) {
				return m.Section.invalid("storages", "storage %q does not exist in storage.cfg; available storages: %s",
					s, strings.Join(known, ", "))
			}
		}
	}
	return nil
}

// PrintFence prints ha/fence.cfg. Each section is printed as it was read, except for the keys of changed fields.
// Comments after the last section are dropped.
func PrintFence(methods []FenceMethod) ([]byte, error) {
	var f SectionFile
	for _, m := range methods {
		s, err := m.section()
		if err != nil {
			return nil, err
		}
		f.Sections = append(f.Sections, s)
	}
	return f.Print()
}

// section writes the fields that differ from those in m.Section back into it, and validates the result.
func (m FenceMethod) section() (Section, error) {
	s := m.Section
	s.Type, s.ID = m.Type, m.ID
	keys := fenceKeys(m.Type)
	if keys == nil {
		return s, nil
	}
	was := FenceMethod{}
	if old, err := FenceFromSection(s); err == nil {
		was = old
	} else if len(s.Options) > 0 {
		return s, err
	}
	now, before := m.values(), was.values()
	for _, key := range keys {
		switch _, has := s.Get(key); {
		case now[key] == before[key]:
		case now[key] == "" && has:
			s = s.Without(key)
		case now[key] != "":
			s = s.With(key, now[key])
		}
	}
	_, err := FenceFromSection(s)
	return s, err
}

// values returns the fields by key as they are written, with "" for a default.
func (m FenceMethod) values() map[string]string {
	seconds := func(d, absent time.Duration) string {
		if d == absent {
			return ""
		}
		return strconv.FormatFloat(d.Seconds(), 'f', -1, 64)
	}
	number := func(n int) string {
		if n == 0 {
			return ""
		}
		return strconv.Itoa(n)
	}
	v := map[string]string{
		"order": number(m.Order), "delay": seconds(m.Delay, 0), "comment": m.Comment,
		"timeout": seconds(m.Timeout, fenceTimeout), "ask-timeout": seconds(m.AskTimeout, fenceAskTimeout),
		"verify-gap": seconds(m.VerifyGap, 0), "address": m.Address, "user": m.User,
		"password-file": m.PasswordFile, "uuid": m.UUID, "cipher": number(m.Cipher), "fingerprint": m.Fingerprint,
		"system": m.System, "node": strings.Join(m.Nodes, ","), "nodes": strings.Join(m.Nodes, ","),
		"storages": strings.Join(m.Storages, ","), "conf": m.Conf,
	}
	if m.Disable {
		v["disable"] = "1"
	}
	if m.Session {
		v["auth"] = "session"
	}
	if m.LegacyTLS {
		v["tls"] = "legacy"
	}
	if m.Type == FenceCeph {
		v["user"] = m.CephUser
	}
	return v
}

// NewFenceMethod returns a method of the given type with default settings.
func NewFenceMethod(typ, id string) FenceMethod {
	m := FenceMethod{Type: typ, ID: id, Timeout: fenceTimeout, AskTimeout: fenceAskTimeout}
	if typ == FenceCeph {
		m.Conf, m.CephUser = "/etc/ceph/ceph.conf", "admin"
	}
	return m
}

// Text returns the method's section without comments, which identifies the configuration that a fence test covered. It
// fails if the section cannot be printed.
func (m FenceMethod) Text() ([]byte, error) {
	s, err := m.section()
	if err != nil {
		return nil, err
	}
	s = s.Without("comment")
	s.Comments = nil
	for i := range s.Options {
		s.Options[i].Comments = nil
	}
	return SectionFile{Sections: []Section{s}}.Print()
}
