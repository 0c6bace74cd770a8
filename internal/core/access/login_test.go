package access_test

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/access"
)

func secret(b byte) []byte { return bytes.Repeat([]byte{b}, access.KeySize) }

// noPassword is the password lookup for PAM users, who have no stored hash.
func noPassword(string) string { return "" }

var ada = access.Session{User: "ada@pve", ID: "first", Start: noon.Unix()}

var noon = time.Unix(1_800_000_000, 0)

func TestTicketHasFormatThatClientsParse(t *testing.T) {
	k := access.Keys{}.Rotate(noon, secret(1))
	ticket := k.Ticket(ada, "", noon)
	if !regexp.MustCompile(`^PVE:ada@pve:[A-F0-9]{8}::[^:\s]+$`).MatchString(ticket) {
		t.Errorf("got %s", ticket)
	}
	if csrf := k.CSRF("ada@pve", noon); !regexp.MustCompile(`^[A-F0-9]{8}:[^:\s]+$`).MatchString(csrf) {
		t.Errorf("got %s", csrf)
	}
}

func TestTicketIsValidForTwoHoursAndOneUser(t *testing.T) {
	k := access.Keys{}.Rotate(noon, secret(1))
	ticket, csrf := k.Ticket(ada, "", noon), k.CSRF("ada@pve", noon)
	for _, tc := range []struct {
		at time.Duration
		ok bool
	}{
		{0, true},
		{-4 * time.Minute, true},
		{-6 * time.Minute, false},
		{119 * time.Minute, true},
		{2 * time.Hour, false},
	} {
		s, err := k.Verify(ticket, noPassword, noon.Add(tc.at))
		if (err == nil) != tc.ok || tc.ok && s != ada || k.VerifyCSRF(csrf, "ada@pve", noon.Add(tc.at)) != tc.ok {
			t.Errorf("after %s: %v, %v", tc.at, s, err)
		}
	}
	challenge := k.ChallengeTicket(ada, "", access.Challenge{TOTP: true}, noon)
	for _, forged := range []string{
		"", "::", "PVE:", strings.Replace(ticket, "ada", "root", 1), strings.Replace(ticket, "@pve", "@pam", 1),
		ticket + "x", challenge,
		strings.Replace(ticket, ada.Encode(), access.Session{User: ada.User, ID: "other", Start: ada.Start}.Encode(),
			1),
		access.Keys{}.Rotate(noon, secret(2)).Ticket(ada, "", noon), "PVE:ada@pve:" + csrf,
		strings.Replace(csrf, ":", "::", 1),
	} {
		if s, err := k.Verify(forged, noPassword, noon); err == nil {
			t.Errorf("%q is a ticket of %s", forged, s.User)
		}
	}
	if k.VerifyCSRF(csrf, "ben@pve", noon) || k.VerifyCSRF("", "ada@pve", noon) {
		t.Error("a CSRF prevention token is valid for another user")
	}
	if s, err := k.VerifyChallenge(challenge, noPassword, noon); err != nil || s != ada {
		t.Errorf("the challenge has the session %v: %v", s, err)
	}
	if _, err := k.VerifyChallenge(ticket, noPassword, noon); err == nil {
		t.Error("a ticket is accepted as a challenge")
	}
	if _, err := k.VerifyChallenge(challenge, func(string) string { return "new" }, noon); err == nil {
		t.Error("a challenge outlives its password")
	}
}

func TestPasswordChangeInvalidatesTicket(t *testing.T) {
	b, err := access.ReadDatabase(map[string][]byte{access.PasswordsFile: []byte("ada:old:\n")})
	if err != nil {
		t.Fatal(err)
	}
	k := access.Keys{}.Rotate(noon, secret(1))
	ticket, root := k.Ticket(ada, b.Password("ada@pve"), noon), k.Ticket(access.Session{User: access.Root},
		b.Password(access.Root), noon)
	if _, err := k.Verify(ticket, b.Password, noon); err != nil {
		t.Fatal(err)
	}
	b.Passwords["ada"], b.Passwords["root"] = "new", "of another realm"
	if _, err := k.Verify(ticket, b.Password, noon); err == nil {
		t.Error("a ticket outlives the password that it was issued for")
	}
	if _, err := k.Verify(root, b.Password, noon); err != nil {
		t.Errorf("root's PAM session ended too: %v", err)
	}
}

func TestKeyRotationKeepsSessions(t *testing.T) {
	var k access.Keys
	now, last := noon, ""
	for day := range 5 {
		if !k.Due(now) {
			t.Fatalf("day %d: no new key", day)
		}
		k = k.Rotate(now, secret(byte(day)))
		if _, err := k.Verify(last, noPassword, now); day > 0 && err != nil {
			t.Fatalf("day %d: logged out", day)
		}
		if k.Due(now.Add(access.KeyLifetime - time.Second)) {
			t.Fatalf("day %d: a new key too early", day)
		}
		last = k.Ticket(ada, "", now.Add(access.KeyLifetime-time.Second))
		now = now.Add(access.KeyLifetime)
	}
	if len(k) != 2 {
		t.Errorf("%d keys are kept, want the last two", len(k))
	}
	again, err := access.ParseKeys(k.Print())
	if _, bad := again.Verify(last, noPassword, now); err != nil || bad != nil {
		t.Errorf("%v, %v", err, bad)
	}
	for _, text := range []string{"", "{}", `[{"secret":"QUJD"}]`} {
		if _, err := access.ParseKeys([]byte(text)); err == nil || strings.Contains(err.Error(), "QUJD") {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestPasswordIsStoredOnlyAsHash(t *testing.T) {
	hash := access.HashPassword("correct horse", []byte("0123456789abcdef"))
	if !strings.HasPrefix(hash, "$argon2id$v=19$m=19456,t=2,p=1$") || strings.Contains(hash, "horse") {
		t.Errorf("got %s", hash)
	}
	if !access.VerifyPassword(hash, "correct horse") {
		t.Error("the password was refused")
	}
	for _, h := range []string{
		hash[:len(hash)-1] + "!", "", "$5$salt$abc", strings.Replace(hash, "m=19456", "m=4294967295", 1),
		strings.Replace(hash, "t=2", "t=0", 1),
	} {
		if access.VerifyPassword(h, "correct horse") {
			t.Errorf("%q was accepted", h)
		}
	}
	if access.VerifyPassword(hash, "wrong horse") || access.VerifyPassword("", "") {
		t.Error("a wrong password was accepted")
	}
}

func TestTokenIsStoredAsHash(t *testing.T) {
	s := access.TokenSecret([16]byte{0xff, 1, 2, 3, 4, 5, 0xff, 7, 0xff})
	if !regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`).MatchString(s) {
		t.Errorf("got %s", s)
	}
	kept := access.HashToken(s)
	if !access.VerifyToken(kept, s) || !access.VerifyToken(s, s) || access.VerifyToken(kept, kept) ||
		access.VerifyToken("", "") || access.VerifyToken(kept, "") {
		t.Error("wrong")
	}
}

func TestSecretsAreReadAndPrinted(t *testing.T) {
	for separator, text := range map[string]string{
		":": "ada:$argon2id$v=19$m=1,t=1,p=1$a$b:\nben:$5$x$y:\n", " ": "ada@pve!t 1234-5\nroot@pam!x sha256:00\n",
	} {
		if got := string(access.ParseSecrets([]byte("\nnonsense\n"+text), separator).Print(separator)); got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
}

// RFC 6238, appendix B.
func TestTOTPCodesMatchRFC(t *testing.T) {
	for _, tc := range []struct{ algorithm, secret, at59, at2e10 string }{
		{"SHA1", "12345678901234567890", "94287082", "65353130"},
		{"SHA256", "12345678901234567890123456789012", "46119246", "77737706"},
		{"SHA512", "1234567890123456789012345678901234567890123456789012345678901234", "90693936", "47863826"},
	} {
		app := access.TOTP{Secret: []byte(tc.secret), Digits: 8, Period: 30, Algorithm: tc.algorithm}
		again, err := access.ParseTOTP(app.URI("Sauh", "ada@pve"))
		if err != nil {
			t.Fatal(err)
		}
		if got := again.Code(59 / 30); got != tc.at59 {
			t.Errorf("%s: got %s, want %s", tc.algorithm, got, tc.at59)
		}
		if got := again.Code(20_000_000_000 / 30); got != tc.at2e10 {
			t.Errorf("%s: got %s, want %s", tc.algorithm, got, tc.at2e10)
		}
	}
}

func TestInvalidTOTPURIErrorOmitsSecret(t *testing.T) {
	const s = "GEZDGNBVGY3TQOJQ"
	for _, uri := range []string{
		"", "http://totp/x?secret=" + s, "otpauth://hotp/x?secret=" + s, "otpauth://totp/x?secret=1" + s,
		"otpauth://totp/x?secret=GEZD", "otpauth://totp/x?secret=" + s + "&digits=9",
		"otpauth://totp/x?secret=" + s + "&period=0", "otpauth://totp/x?secret=" + s + "&algorithm=MD5",
		"otpauth://totp/%zz?secret=" + s,
	} {
		if _, err := access.ParseTOTP(uri); err == nil || strings.Contains(err.Error(), s) {
			t.Errorf("%s: got %v", uri, err)
		}
	}
}

func withTOTP(t *testing.T) (access.Factors, access.TOTP) {
	t.Helper()
	app := access.TOTP{Secret: []byte("12345678901234567890"), Digits: 6, Period: 30, Algorithm: "SHA1"}
	f, err := access.ParseFactors(nil)
	if err != nil {
		t.Fatal(err)
	}
	e := access.TOTPEntry{ID: "a", URI: app.URI("Sauh", "ada@pve")}
	if f.AddTOTP("ada@pve", e, "000000", noon) == nil {
		t.Fatal("an authenticator was added with a wrong code")
	}
	if err := f.AddTOTP("ada@pve", e, app.Code(noon.Unix()/30), noon); err != nil {
		t.Fatal(err)
	}
	if f, err = access.ParseFactors(f.Print()); err != nil {
		t.Fatal(err)
	}
	return f, app
}

func TestTOTPCodeCannotBeReused(t *testing.T) {
	f, app := withTOTP(t)
	at := func(periods int64) (string, time.Time) {
		now := noon.Add(time.Duration(periods) * 30 * time.Second)
		return "totp:" + app.Code(now.Unix()/30), now
	}
	if code, now := at(0); f.Verify("ada@pve", code, now) == nil {
		t.Error("the enrollment code was accepted again")
	}
	code, now := at(5)
	if err := f.Verify("ada@pve", code, now.Add(30*time.Second)); err != nil {
		t.Errorf("the code of the previous period: %v", err)
	}
	if f.Verify("ada@pve", code, now) == nil {
		t.Error("a code worked twice")
	}
	if code, now := at(7); f.Verify("ada@pve", strings.TrimPrefix(code, "totp:"), now) != nil {
		t.Error("a bare code was refused")
	}
	if code, now := at(9); f.Verify("ada@pve", code, now.Add(61*time.Second)) == nil ||
		f.Verify("ben@pve", code, now) == nil {
		t.Error("an old code or another user's code worked")
	}
}

func TestTOTPLockoutNeedsRecoveryKeyOrAdministrator(t *testing.T) {
	f, app := withTOTP(t)
	keys := f.AddRecovery("ada@pve", [10][10]byte{{1}, {2}, {3}}, noon)
	if len(keys) != 10 || strings.Contains(string(f.Print()), keys[0]) {
		t.Fatalf("got %q", keys)
	}
	now := noon.Add(time.Hour)
	lock := func() {
		for range 8 {
			_ = f.Verify("ada@pve", "000000", now)
		}
		if err := f.Verify("ada@pve", app.Code(now.Unix()/30), now); err == nil {
			t.Fatal("the right code worked after eight wrong ones")
		}
	}
	lock()
	if err := f.Verify("ada@pve", "recovery:"+keys[1], now); err != nil {
		t.Fatal(err)
	}
	if f.Verify("ada@pve", "recovery:"+keys[1], now) == nil || f.Verify("ada@pve", "recovery:", now) == nil {
		t.Error("a recovery key worked twice, or none worked")
	}
	if c, needed := f.Challenge("ada@pve"); !needed || !c.TOTP || fmt.Sprint(c.Recovery) != "[0 2 3 4 5 6 7 8 9]" {
		t.Errorf("got %+v", c)
	}
	lock()
	if !f.Unlock("ada@pve") || f.Unlock("ada@pve") {
		t.Error("not unlocked")
	}
	if err := f.Verify("ada@pve", app.Code(now.Unix()/30), now); err != nil {
		t.Error(err)
	}
	for _, id := range []string{"a", "recovery"} {
		if err := f.Remove("ada@pve", id); err != nil || f.Remove("ada@pve", id) == nil {
			t.Errorf("remove %s: %v", id, err)
		}
	}
	if _, needed := f.Challenge("ada@pve"); needed || string(f.Print()) != "{}\n" {
		t.Errorf("left: %s", f.Print())
	}
}

func TestFailedLoginsAreThrottled(t *testing.T) {
	var b access.LoginThrottle
	now, guesses := noon, 0
	for now.Before(noon.Add(24 * time.Hour)) {
		now = now.Add(b.Wait("10.0.0.1", now))
		b.RecordFailure("10.0.0.1", now)
		guesses++
	}
	if guesses > 310 {
		t.Errorf("%d guesses a day", guesses)
	}
	if b.Wait("10.0.0.2", now) > 0 {
		t.Error("another source is throttled")
	}
	if b.Wait("10.0.0.1", now.Add(15*time.Minute)) > 0 {
		t.Error("the failure count is never reset")
	}
	b.Reset("10.0.0.1")
	if b.Wait("10.0.0.1", now) > 0 {
		t.Error("a successful login is throttled")
	}
}

func TestThrottleBoundsMemoryAndKeepsDelayedSources(t *testing.T) {
	var b access.LoginThrottle
	for range 10 {
		b.RecordFailure("guesser", noon)
	}
	for i := range 25_000 {
		b.RecordFailure(fmt.Sprint(i), noon)
	}
	if b.Wait("guesser", noon) == 0 {
		t.Error("a throttled source was evicted")
	}
}
