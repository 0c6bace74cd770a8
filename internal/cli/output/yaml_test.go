package output

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestYAMLMatchesJSON(t *testing.T) {
	const in = `{"vmid":100,"name":"web","on":true,"no":"no","none":null,"cpu":0.25,"big":12345678901234567890,"empty":{},"list":[],
		"nodes":[{"name":"n1","votes":1,"at":{"mgmt":"10.0.0.1"}},"two words",["a",["b"],{}],[{"x":1,"y":"2"}]],"text":"a: b\n# <c>","1":"1","\u007f":"\u007f","":"","dash":"- a","utf":"Grüße"}`
	const want = `vmid: 100
name: web
"on": true
"no": "no"
none: null
cpu: 0.25
big: 12345678901234567890
empty: {}
list: []
nodes:
  - name: n1
    votes: 1
    at:
      mgmt: "10.0.0.1"
  - two words
  - - a
    - - b
    - {}
  - - x: 1
      "y": "2"
text: "a: b\n# <c>"
"1": "1"
"\x7F": "\x7F"
"": ""
dash: "- a"
utf: "Grüße"
`
	var got strings.Builder
	if err := YAML(&got, json.RawMessage(in)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got.String()); diff != "" {
		t.Error(diff)
	}
	for in, want := range map[string]string{
		`[]`: "[]\n", `"x"`: "x\n", `[1]`: "- 1\n", `{}`: "{}\n", `[{"a":1,"b":2}]`: "- a: 1\n  b: 2\n",
	} {
		got.Reset()
		if err := YAML(&got, json.RawMessage(in)); err != nil || got.String() != want {
			t.Errorf("%s: got %q, %v", in, got.String(), err)
		}
	}
}

func TestYAMLQuotesStringsThatLookLikeOtherTypes(t *testing.T) {
	for s := range strings.FieldsSeq(
		"yes On N NULL ~ 1:30 010 0o17 0x1f 1_000 1e3 .inf 2026-01-02 << = 9007199254740993",
	) {
		var got strings.Builder
		if err := YAML(&got, s); err != nil || got.String() != `"`+s+"\"\n" {
			t.Errorf("%s: got %q, %v", s, got.String(), err)
		}
	}
}

func TestYAMLKeepsALongValueOnOneLine(t *testing.T) {
	long := strings.Repeat("word ", 60) + "end"
	var got strings.Builder
	err := YAML(&got, map[string]string{"plain": long, "quoted": "1 " + long})
	if want := "plain: " + long + "\nquoted: \"1 " + long + "\"\n"; err != nil || got.String() != want {
		t.Errorf("got %q, %v", got.String(), err)
	}
}
