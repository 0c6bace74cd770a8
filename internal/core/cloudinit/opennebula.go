package cloudinit

import (
	"cmp"
	"encoding/base64"
	"strings"
)

// context returns OpenNebula's context.sh.
func (g Guest) context() string {
	t := &text{}
	t.line("USERNAME=%s", shell(cmp.Or(g.ci.User, "root")))
	if g.ci.Password != "" {
		t.line("CRYPTED_PASSWORD_BASE64=%s", base64.StdEncoding.EncodeToString([]byte(g.ci.Password)))
	}
	if len(g.ci.SSHKeys) > 0 {
		t.line("SSH_PUBLIC_KEY=%s", shell(strings.Join(g.ci.SSHKeys, "\n")))
	}
	host, _ := g.names()
	t.line("SET_HOSTNAME=%s", host)
	servers, domains := g.dns()
	if len(servers) > 0 {
		t.line("DNS=\"%s\"", strings.Join(servers, " "))
	}
	if len(domains) > 0 {
		t.line("SEARCH_DOMAIN=\"%s\"", strings.Join(domains, " "))
	}
	for _, c := range g.nics {
		t.contextNIC(strings.ToUpper(c.name), c)
	}
	if len(g.nics) > 0 {
		t.line("NETWORK=YES")
	}
	return t.String()
}

func (t *text) contextNIC(eth string, c nic) {
	mac := strings.ToLower(c.MAC)
	switch c.IP {
	case "", "manual":
	case "dhcp":
		t.line("%s_DHCP=YES", eth)
	default:
		addr, mask := addressAndMask(c.IP)
		t.line("%s_IP=%s\n%s_MASK=%s\n%s_MAC=%s", eth, addr, eth, mask, eth, mac)
		if c.Gateway != "" {
			t.line("%s_GATEWAY=%s", eth, c.Gateway)
		}
	}
	switch c.IP6 {
	case "", "manual":
	case "dhcp":
		t.line("%s_DHCP6=YES", eth)
	case "auto":
		t.line("%s_AUTO6=YES", eth)
	default:
		addr, bits, _ := strings.Cut(c.IP6, "/")
		t.line("%s_IP6=%s\n%s_MASK6=%s\n%s_MAC6=%s", eth, addr, eth, bits, eth, mac)
		if c.Gateway6 != "" {
			t.line("%s_GATEWAY6=%s", eth, c.Gateway6)
		}
	}
	if c.MTU > 1 {
		t.line("%s_MTU=%d", eth, c.MTU)
	}
}

// shell quotes s for the guest's shell if necessary.
func shell(s string) string {
	if strings.Trim(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-") == "" {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
