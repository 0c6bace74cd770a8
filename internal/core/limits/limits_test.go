package limits_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
)

func TestOnlyGrowthBeyondALimitIsRejected(t *testing.T) {
	for _, c := range []struct {
		name, head, item string
		limit            int
	}{
		{"nodes/n1/qemu-server/100.conf", "cores: 1\n[one]\n", "k: 1\n#note\n\n", limits.MaxSettings},
		{"nodes/n1/config", "", "k: 1\n", limits.MaxSettings},
		{"datacenter.cfg", "", "k: 1\n", limits.MaxSettings},
		{"ha/rules.cfg", "a: b\n\tk 1\na: c\n", "\tk 1\n", limits.MaxSettings},
		{"storage.cfg", "", "dir: a\n\tpath /a\n\n", limits.MaxStorages},
		{"firewall/cluster.fw", "[RULES]\nIN DROP\n[ Aliases ]\n", "a 10.0.0.1\n", limits.MaxFirewallNames},
		{"firewall/100.fw", "", "[IPSET a]\n10.0.0.1\n", limits.MaxFirewallNames},
		{"nodes/n1/host.fw", "", strings.Repeat("#", 1023) + "\n", limits.MaxFileBytes >> 10},
	} {
		check := func(old, next int) error {
			file := func(n int) []byte { return []byte(c.head + strings.Repeat(c.item, n)) }
			return limits.CheckFile(model.ConfigPrefix+c.name, file(old), file(next))
		}
		if err := errors.Join(check(0, c.limit), check(c.limit+2, c.limit+2), check(c.limit+2, c.limit+1)); err != nil {
			t.Error(err)
		}
		err := check(c.limit, c.limit+1)
		if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), fmt.Sprintf("limit of %d;", c.limit)) {
			t.Errorf("%s: got %v", c.name, err)
		}
	}
}

func TestAShortenedErrorKeepsItsCauseAndItsRemedy(t *testing.T) {
	for _, value := range []string{strings.Repeat("é", 1<<18), strings.Repeat("a é ", 1<<16)} {
		got := limits.Shorten("invalid name " + value + "; use letters")
		if len(got) > limits.MaxErrorBytes || !utf8.ValidString(got) ||
			!strings.HasPrefix(got, "invalid name ") || !strings.HasSuffix(got, "; use letters") {
			t.Errorf("got %d bytes: %.200s", len(got), got)
		}
	}
	if ordinary := strings.Repeat("a long but ordinary error; ", 100); limits.Shorten(ordinary) != ordinary {
		t.Error("an ordinary error was changed")
	}
}
