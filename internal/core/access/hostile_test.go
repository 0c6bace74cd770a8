package access_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
)

// Only the issued ticket verifies; no mutation of it does.
func FuzzTickets(f *testing.F) {
	k := access.Keys{}.Rotate(noon, secret(1))
	c := access.Console{User: "ada@pve", Path: "/vms/100", Port: 5900}
	good := []string{
		k.Ticket(ada, "", noon), k.ConsoleTicket(c, "12345678", noon), k.CSRF("ada@pve", noon),
		k.ChallengeTicket(ada, "", access.Challenge{TOTP: true}, noon),
	}
	state := k.BeginOpenID("corp", "https://n1/", "random", noon).State
	for _, ticket := range append([]string{state}, good...) {
		f.Add(ticket)
		f.Add(strings.Replace(ticket, "ada", "eve", 1))
		f.Add(ticket + "::" + ticket)
	}
	f.Fuzz(func(t *testing.T, ticket string) {
		_, login := k.Verify(ticket, noPassword, noon)
		_, console := k.VerifyConsole(ticket, c, noon)
		_, challenge := k.VerifyChallenge(ticket, noPassword, noon)
		if l, err := k.ContinueOpenID(ticket, "https://n1/", noon); (err == nil) != (ticket == state) ||
			err == nil && l.Realm != "corp" {
			t.Errorf("%q is accepted as an OpenID state: %+v", ticket, l)
		}
		for i, ok := range []bool{
			login == nil, console == nil, k.VerifyCSRF(ticket, "ada@pve", noon), challenge == nil,
		} {
			if ok != (ticket == good[i]) {
				t.Errorf("%q is accepted as %q: %v", ticket, good[i], ok)
			}
		}
	})
}

// Claims yield a user in the provider's own realm or an error, and the realm file stays parseable.
func FuzzRealms(f *testing.F) {
	f.Add([]byte(domains), "joe", "groups")
	f.Add([]byte("openid: a\n\tclient-id x\n# end"), "root@pam\nopenid: evil", "a\tb")
	f.Fuzz(func(t *testing.T, text []byte, claimed, option string) {
		r, err := access.ParseRealms(text)
		if err != nil {
			return
		}
		before := len(r.All())
		x := access.Realm{
			Name: "corp2", Type: access.OpenID, Options: map[string]string{
				"issuer-url": "https://x", "client-id": claimed, "comment": option, "groups-claim": "g",
			},
		}
		if r.Set(x) != nil {
			return
		}
		again, err := access.ParseRealms(r.Print())
		if err != nil || len(again.All()) > before+1 {
			t.Fatalf("%q is printed as %q: %v", text, r.Print(), err)
		}
		if diff := cmp.Diff(string(r.Print()), string(again.Print())); diff != "" {
			t.Errorf("it is read as another:\n%s", diff)
		}
		p, err := x.UserFromClaims(map[string]any{"sub": claimed, "email": option, "g": []any{claimed, option}})
		if err != nil {
			return
		}
		b, err := access.ReadDatabase(nil)
		if err != nil {
			t.Fatal(err)
		}
		x.Options["autocreate"], x.Options["groups-autocreate"] = "1", "1"
		if err := b.ProvisionUser(x, p); err != nil {
			t.Fatalf("%+v: %v", p, err)
		}
		c, warnings := access.Parse(b.Config.Print())
		if len(warnings) > 0 || len(c.Users) != 2 || c.Users[p.ID] == nil || !strings.HasSuffix(p.ID, "@corp2") {
			t.Errorf("%+v becomes %q: %q", p, b.Config.Print(), warnings)
		}
	})
}

// A name or comment cannot inject a line into user.cfg.
func FuzzUserFile(f *testing.F) {
	f.Add([]byte(officeConfig), "a:1:b\nuser:eve@pve:1:\nacl:1:/:eve@pve:Administrator:")
	f.Add([]byte("role:R:VM.Audit:\npool:p:x:100,101:nas:\n"), "%0Aacl:1")
	f.Fuzz(func(t *testing.T, text []byte, input string) {
		c, known := access.Parse(text)
		before := len(c.Users)
		_ = c.AddUser(input+"@pve", access.User{}, nil)
		err := c.AddUser("new@pve", access.User{Comment: input, FirstName: input, Email: input, Keys: input}, nil)
		_, _ = c.AddPool(input, input), c.AddGroup(input, input)
		_ = c.SetRole(input, nil, true, false)
		again, warnings := access.Parse(c.Print())
		// an entry without effect is kept, with its warning
		warnings = slices.DeleteFunc(warnings, func(w string) bool {
			_, w, _ = strings.Cut(w, ": ")
			return (strings.Contains(w, "has no effect") || strings.Contains(w, "would get these rights")) &&
				slices.ContainsFunc(known, func(k string) bool { return strings.HasSuffix(k, w) })
		})
		if len(warnings) > 0 {
			t.Fatalf("%q is printed as %q, which has the warnings %q", text, c.Print(), warnings)
		}
		if len(again.Users) > before+2 || err == nil && again.Users["new@pve"] == nil {
			t.Errorf("%q created these users: %q", input, c.Print())
		}
		if diff := cmp.Diff(string(c.Print()), string(again.Print())); diff != "" {
			t.Errorf("it is read as another:\n%s", diff)
		}
	})
}

func TestUserCannotFillConfigFiles(t *testing.T) {
	c := parse(t, officeConfig)
	var err error
	for i := range 100 {
		if err = c.AddToken(fmt.Sprintf("guest@pve!t%d", i), access.Token{
			Comment: strings.Repeat("€", 100),
		}); err != nil {
			break
		}
	}
	if err == nil || !strings.Contains(err.Error(), "limited to 8 KiB in total") {
		t.Errorf("a hundred tokens with long comments: %v", err)
	}
	c = parse(t, officeConfig)
	if err := c.CommentToken("boss@pve!t1", strings.Repeat("x", 9000)); err == nil {
		t.Error("a comment of 9000 characters is accepted")
	}
}
