package acmeconf_test

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/acmeconf"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func FuzzSettings(f *testing.F) {
	f.Add("account=main,domains=a.example;b.example", "c.example,plugin=dns1,alias=d.example")
	f.Add("dns: dns1\n\tapi hook\n\tdata SE9PSz0vYmluL3RydWU=\n\tvalidation-delay 5\n",
		`key "k" { algorithm hmac-sha256; secret "YWJj"; };`)
	f.Fuzz(func(t *testing.T, first, second string) {
		check := func(err error) bool {
			if err != nil && !errors.Is(err, model.ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
			return err == nil
		}
		if r, err := acmeconf.ParseNode(map[string]string{"acme": first, "acmedomain0": second}); check(err) {
			for _, name := range append(r.Names(), r.Account) {
				if name == "" || strings.ContainsAny(name, "/ \n\x00") {
					t.Errorf("%q is accepted as a name", name)
				}
			}
		}
		_, err := acmeconf.ParseTSIG(second)
		check(err)
		if file, err := pveconf.ParseSections([]byte(first)); check(err) {
			for _, s := range file.Sections {
				_, err := acmeconf.ParsePlugin(s)
				check(err)
			}
		}
	})
}
