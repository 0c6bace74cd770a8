package access

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Parse reads user.cfg. Like Proxmox VE, it skips invalid lines and reports them as warnings, so that one bad line
// cannot lock everybody out.
func Parse(text []byte) (c *Config, warnings []string) {
	p := parse(text)
	return p.Config, p.warnings
}

// CheckEdit refuses a new user.cfg with a line that cannot be parsed, unless old has it too. References to privileges
// and roles that no longer exist are only warnings of [Parse].
func CheckEdit(old, next []byte) error {
	before := strings.Split(string(old), "\n")
	for _, bad := range parse(next).unreadable {
		if !slices.ContainsFunc(before, func(line string) bool { return strings.TrimSpace(line) == bad.text }) {
			return bad.err
		}
	}
	return nil
}

func parse(text []byte) *parser {
	p := &parser{Config: &Config{
		Users: map[string]*User{Root: newUser()}, Groups: map[string]*Group{}, Pools: map[string]*Pool{},
		Roles: builtin(), ACL: map[string]*Entry{},
	}, pooled: map[model.VMID]bool{}}
	for i, line := range strings.Split(string(text), "\n") {
		p.line, p.text = i+1, strings.TrimSpace(line)
		if strings.HasPrefix(p.text, "#") {
			p.warn("ignoring comment %q; the next change of users or permissions removes it", p.text)
		} else if p.text != "" {
			p.read(p.text)
		}
	}
	for _, m := range p.mentions {
		group, isGroup := strings.CutPrefix(m.subject, "@")
		isGroup = isGroup && plainID.MatchString(group) // a user's name can begin with @ too
		_, _, isUser := SplitUser(m.subject)
		switch p.line = m.line; {
		case isGroup && p.Groups[group] == nil:
			p.warn("group '%s' does not exist; a new group of that name would get these rights", group)
		case !isGroup && isUser && p.Users[m.subject] == nil:
			p.warn("user '%s' does not exist; a new user of that name would get these rights", m.subject)
		}
	}
	return p
}

func newUser() *User { return &User{Enabled: true, Tokens: map[string]*Token{}} }

type parser struct {
	*Config
	line       int
	text       string // the current line
	warnings   []string
	unreadable []unreadableLine
	pooled     map[model.VMID]bool
	mentions   []mention
}

// mention is a user, token or @group that a line grants something to. A later line may define it.
type mention struct {
	line    int
	subject string
}

func (p *parser) mention(subject string) {
	if m := (mention{p.line, subject}); len(p.mentions) == 0 || p.mentions[len(p.mentions)-1] != m {
		p.mentions = append(p.mentions, m)
	}
}

type unreadableLine struct {
	text string
	err  error
}

// reject marks the current line as unreadable.
func (p *parser) reject(param, remedy string) {
	p.unreadable = append(p.unreadable, unreadableLine{
		p.text, &model.InvalidError{Param: param, Line: p.line, Msg: remedy},
	})
}

// flag reads a field that is 0 or 1. As in Proxmox VE, any other word is 1.
func (p *parser) flag(field string) bool {
	if field != "" && field != "0" && field != "1" {
		p.warn("reading '%s' as 1; use 1 or 0", field)
	}
	return field != "" && field != "0"
}

func (p *parser) warn(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf("user.cfg, line %d: %s", p.line, fmt.Sprintf(format, args...)))
}

func (p *parser) read(line string) {
	fields := make([]string, 9) // more than any kind of line has
	for i, f := range strings.Split(line, ":") {
		if i < len(fields) {
			fields[i] = strings.TrimSpace(f)
		}
	}
	switch kind, f := fields[0], fields[1:]; kind {
	case "user":
		p.user(f)
	case "token":
		p.token(f)
	case "group":
		p.group(f)
	case "role":
		p.role(f)
	case "pool":
		p.pool(f)
	case "acl":
		p.acl(f)
	default:
		p.warn("ignoring invalid line %q", line)
		p.reject(fmt.Sprintf("%.60q", line), "invalid line; start it with user:, token:, group:, role:, pool: or acl:")
	}
}

// expiry parses Unix seconds; ok is false if s is not a non-negative number.
func expiry(s string) (n int64, ok bool) {
	if s == "" {
		return 0, true
	}
	n, err := strconv.ParseInt(s, 10, 64)
	return n, err == nil && n >= 0
}

func (p *parser) user(f []string) {
	expire, ok := expiry(f[2])
	if _, _, valid := SplitUser(f[0]); !valid || !ok {
		p.warn("ignoring user '%s': invalid name or expiry date", f[0])
		p.reject("user", "invalid name or expiry date; use the form user:NAME@REALM:1:0::::::")
		return
	}
	u := newUser()
	u.Enabled, u.Expire = p.flag(f[1]), expire
	u.FirstName, u.LastName, u.Email, u.Comment, u.Keys = decode(f[3]), decode(f[4]), f[5], decode(f[6]), f[7]
	p.Users[f[0]] = u
}

func (p *parser) token(f []string) {
	user, name, valid := SplitToken(f[0])
	expire, ok := expiry(f[1])
	if !valid || !ok || p.Users[user] == nil {
		p.warn("ignoring token '%s': invalid name or expiry date, or its user does not exist", f[0])
		return
	}
	p.Users[user].Tokens[name] = &Token{Expire: expire, Separate: p.flag(f[2]), Comment: decode(f[3])}
}

func (p *parser) group(f []string) {
	if !plainID.MatchString(f[0]) {
		p.warn("ignoring group '%s': invalid name", f[0])
		return
	}
	g := p.Groups[f[0]]
	if g == nil {
		g = &Group{Members: map[string]bool{}}
		p.Groups[f[0]] = g
	}
	if f[2] != "" {
		g.Comment = decode(f[2])
	}
	for _, user := range pveconf.SplitList(f[1]) {
		if _, _, ok := SplitUser(user); !ok {
			p.warn("ignoring member '%s' of group '%s': no such user", user, f[0])
			continue
		}
		g.Members[user] = true
		p.mention(user)
	}
}

func (p *parser) role(f []string) {
	if !plainID.MatchString(f[0]) || IsBuiltin(f[0]) {
		p.warn("ignoring role '%s': the name is invalid or belongs to a built-in role", f[0])
		return
	}
	if p.Roles[f[0]] == nil {
		p.Roles[f[0]] = map[string]bool{}
	}
	for _, priv := range pveconf.SplitList(f[1]) {
		if !p.Roles[Administrator][priv] {
			p.warn("ignoring privilege '%s' of role '%s': no such privilege", priv, f[0])
			continue
		}
		p.Roles[f[0]][priv] = true
	}
}

func (p *parser) pool(f []string) {
	if !poolID.MatchString(f[0]) {
		p.warn("ignoring pool '%s': invalid name", f[0])
		return
	}
	for name := f[0]; ; {
		if p.Pools[name] == nil {
			p.Pools[name] = newPool()
		}
		i := strings.LastIndexByte(name, '/')
		if i < 0 {
			break
		}
		name = name[:i]
	}
	pool := p.Pools[f[0]]
	if f[1] != "" {
		pool.Comment = decode(f[1])
	}
	for _, w := range pveconf.SplitList(f[2]) {
		id, err := model.ParseVMID(w)
		if err != nil || p.pooled[id] {
			p.warn("ignoring guest '%s' of pool '%s': invalid guest ID, or already a member of another pool", w, f[0])
			continue
		}
		pool.Guests[id], p.pooled[id] = true, true
	}
	for _, w := range pveconf.SplitList(f[3]) {
		if !storageID.MatchString(w) {
			p.warn("ignoring storage '%s' of pool '%s': invalid name", w, f[0])
			continue
		}
		pool.Storages[w] = true
	}
}

func (p *parser) acl(f []string) {
	path, ok := NormalizePath(f[1])
	if !ok {
		p.warn("ignoring ACL entry for '%s': invalid path", f[1])
		return
	}
	if !grantable.MatchString(path) {
		p.warn("no object has the path '%s', so the entry has no effect; paths are lowercase, such as /vms/100", path)
	}
	propagate := p.flag(f[0])
	for _, role := range pveconf.SplitList(f[3]) {
		if p.Roles[role] == nil {
			p.warn("ignoring role '%s' on '%s': the role does not exist", role, path)
			continue
		}
		for _, subject := range pveconf.SplitList(f[2]) {
			if !p.grant(path, subject, role, propagate) {
				p.warn("ignoring '%s' on '%s': no such user, @group or token", subject, path)
			} else {
				p.mention(subject)
			}
		}
	}
}

// grant adds one role for "name@realm", "@group" or "name@realm!token". Users and groups need not exist: as in Proxmox
// VE, one created later under that name gets the role.
func (c *Config) grant(path, subject, role string, propagate bool) bool {
	e := c.ACL[path]
	if e == nil {
		e = newEntry()
	}
	var in map[string]Grants
	group, isGroup := strings.CutPrefix(subject, "@")
	_, _, isUser := SplitUser(subject)
	_, err := c.Token(subject)
	switch {
	case isGroup && plainID.MatchString(group):
		in, subject = e.Groups, group
	case isUser:
		in = e.Users
	case err == nil:
		in = e.Tokens
	default:
		return false
	}
	if in[subject] == nil {
		in[subject] = Grants{}
	}
	in[subject][role] = propagate
	c.ACL[path] = e
	return true
}

// decode is the inverse of encode.
func decode(s string) string {
	if plain, err := url.PathUnescape(s); err == nil {
		return strings.ToValidUTF8(plain, "�")
	}
	return s
}
