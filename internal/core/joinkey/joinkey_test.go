package joinkey_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func validKey() joinkey.Key {
	return joinkey.Key{
		Cluster: "test", Fingerprint: "ab", Addresses: []string{"10.0.0.1:8006"}, ID: "id", Secret: "s", Expires: 7,
	}
}

func TestJoinKeyRoundTrip(t *testing.T) {
	want := validKey()
	got, err := joinkey.Parse(" " + want.Encode() + "\n")
	testutil.Must(t, err)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestAJoinKeyIsFoundInAPastedCommand(t *testing.T) {
	want := validKey()
	for _, around := range []string{
		"echo 'KEY' | sauh cluster join -", "sauh cluster join KEY", "`KEY`", `"KEY"`, "KEY.",
	} {
		got, err := joinkey.Parse(strings.Replace(around, "KEY", want.Encode(), 1))
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", around, err, diff)
		}
	}
}

func TestPastedWitnessCommandOrExtraFlagsAreRejected(t *testing.T) {
	for _, command := range []string{
		"echo 'KEY' | sauh witness join -", "sauh witness join KEY", "sauh cluster join KEY --node-name n2",
		"echo 'KEY' | sauh cluster join - --node-name n2",
	} {
		_, err := joinkey.Parse(strings.Replace(command, "KEY", validKey().Encode(), 1))
		testutil.WantErrorWith(t, err, model.ErrInvalid, "other text")
	}
}

func TestInvalidJoinKeyIsRejected(t *testing.T) {
	whole := validKey().Encode()
	without := func(change func(*joinkey.Key)) string {
		k := validKey()
		change(&k)
		return k.Encode()
	}
	for name, text := range map[string]string{
		"nothing":              "",
		"another prefix":       strings.Replace(whole, "sauh1-", "sauh2-", 1),
		"no prefix":            strings.TrimPrefix(whole, "sauh1-"),
		"cut off":              whole[:len(whole)-9],
		"an invalid character": whole[:20] + "!" + whole[21:],
		"not JSON":             "sauh1-QUJD",
		"no id":                without(func(k *joinkey.Key) { k.ID = "" }),
		"no secret":            without(func(k *joinkey.Key) { k.Secret = "" }),
		"no address":           without(func(k *joinkey.Key) { k.Addresses = nil }),
	} {
		t.Run(name, func(t *testing.T) {
			k, err := joinkey.Parse(text)
			why := "it is incomplete, altered or followed by other text"
			if !strings.HasPrefix(text, "sauh1-") {
				why = "it does not start with sauh1-"
			}
			testutil.WantErrorWith(t, err, model.ErrInvalid, "key: invalid join key: "+why+"; copy exactly the key")
			if diff := cmp.Diff(joinkey.Key{}, k); diff != "" {
				t.Error(diff)
			}
		})
	}
}
