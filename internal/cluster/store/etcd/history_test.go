package etcd

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// opInput is a client's operation on one key.
type opInput struct {
	Key  string
	Read bool
	// A write succeeds if the key's revision is Expect, 0 for a key that must not exist. Value "" deletes. Values are
	// unique.
	Expect int64
	Value  string
}

func (a opInput) String() string {
	switch {
	case a.Read:
		return "get " + a.Key
	case a.Value == "":
		return fmt.Sprintf("delete %s at %d", a.Key, a.Expect)
	}
	return fmt.Sprintf("put %s=%s at %d", a.Key, a.Value, a.Expect)
}

// opOutput is the result of an operation.
type opOutput struct {
	// Unknown means that the operation may have happened, or may still happen.
	Unknown bool
	// Conflict means that the condition failed.
	Conflict bool
	// Value and Revision are the result of a read, "" and 0 for a missing key. A committed write sets only Revision.
	Value    string
	Revision int64
}

// keyState is the state of a key.
type keyState struct {
	value    string
	revision int64 // 0 for no key
}

// history is what all clients saw.
type history []porcupine.Operation

// neverReturned is the return time of an operation with an unknown outcome.
const neverReturned = math.MaxInt64

// simplified resolves unknown outcomes, so that the history can be checked quickly. A write whose value was read did
// happen, at the revision that was read. A write whose value was never read had no visible effect: overwriting it
// requires its revision, which only a read reveals, and every key is read at the end. Reads with an unknown outcome are
// dropped, and such deletions are kept.
func (h history) simplified() history {
	read := map[string]int64{}
	for _, op := range h {
		in, out := op.Input.(opInput), op.Output.(opOutput)
		if in.Read && !out.Unknown && out.Value != "" {
			read[out.Value] = out.Revision
		}
	}
	var s history
	for _, op := range h {
		in, out := op.Input.(opInput), op.Output.(opOutput)
		revision, happened := read[in.Value]
		switch {
		case !out.Unknown:
		case in.Read, in.Value != "" && !happened:
			continue
		case in.Value != "":
			op.Output, op.Return = opOutput{Revision: revision}, neverReturned
		default:
			op.Return = neverReturned
		}
		s = append(s, op)
	}
	return s
}

// registerModel models one key as a compare-and-swap register.
func registerModel() porcupine.Model {
	return porcupine.Model{
		Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
			at := map[string]int{}
			var parts [][]porcupine.Operation
			for _, op := range h {
				key := op.Input.(opInput).Key
				if _, ok := at[key]; !ok {
					at[key], parts = len(parts), append(parts, nil)
				}
				parts[at[key]] = append(parts[at[key]], op)
			}
			return parts
		},
		Init: func() any { return keyState{} },
		Step: func(state, input, output any) (bool, any) {
			ok, next := state.(keyState).step(input.(opInput), output.(opOutput))
			return ok, next
		},
		DescribeOperation: func(input, output any) string { return fmt.Sprintf("%s: %+v", input, output) },
	}
}

// step reports whether the output is valid in this state, and returns the next state.
func (c keyState) step(in opInput, out opOutput) (bool, keyState) {
	holds := in.Expect == c.revision
	switch {
	case in.Read:
		return out.Value == c.value && out.Revision == c.revision, c
	case out.Unknown: // a deletion
		if holds {
			c = keyState{}
		}
		return true, c
	case out.Conflict:
		return !holds, c
	case in.Value == "":
		return holds, keyState{}
	default:
		return holds && out.Revision > c.revision, keyState{in.Value, out.Revision}
	}
}

// check checks the history of each key for linearizability.
func (h history) check() porcupine.CheckResult {
	return porcupine.CheckOperationsTimeout(registerModel(), h.simplified(), 5*time.Minute)
}

// op builds an operation for a handwritten history.
func op(from, to int64, in opInput, out opOutput) porcupine.Operation {
	return porcupine.Operation{Input: in, Output: out, Call: from, Return: to}
}

func TestCheckerDetectsNonLinearizableHistory(t *testing.T) {
	put := func(value string, expect int64) opInput { return opInput{Key: "k", Value: value, Expect: expect} }
	get, del := opInput{Key: "k", Read: true}, func(expect int64) opInput { return opInput{Key: "k", Expect: expect} }
	at := func(value string, revision int64) opOutput { return opOutput{Value: value, Revision: revision} }
	done := func(revision int64) opOutput { return opOutput{Revision: revision} }
	two := history{op(0, 10, put("a", 0), done(5)), op(20, 30, put("b", 5), done(6))}
	unknown := opOutput{Unknown: true}
	for name, c := range map[string]struct {
		more history
		want porcupine.CheckResult
	}{
		"the last value is read":                {history{op(40, 50, get, at("b", 6))}, porcupine.Ok},
		"a stale read":                          {history{op(40, 50, get, at("a", 5))}, porcupine.Illegal},
		"the previous value, read concurrently": {history{op(15, 25, get, at("a", 5))}, porcupine.Ok},
		"a committed write is lost":             {history{op(40, 50, get, at("", 0))}, porcupine.Illegal},
		"a value that was never written":        {history{op(40, 50, get, at("c", 7))}, porcupine.Illegal},
		"two writes on one revision": {
			history{op(40, 50, put("c", 5), done(7))}, porcupine.Illegal,
		},
		"a spurious conflict": {
			history{op(40, 50, put("c", 6), opOutput{Conflict: true})}, porcupine.Illegal,
		},
		"a conflict": {
			history{op(40, 50, put("c", 5), opOutput{Conflict: true})}, porcupine.Ok,
		},
		"a decreasing revision": {
			history{op(40, 50, put("c", 6), done(4))}, porcupine.Illegal,
		},
		"a write of unknown outcome is applied": {
			history{op(40, 50, put("c", 6), unknown), op(90, 99, get, at("c", 9))}, porcupine.Ok,
		},
		"it is applied late": {
			history{op(40, 50, put("c", 6), unknown), op(60, 70, get, at("b", 6)), op(90, 99, get, at("c", 9))},
			porcupine.Ok,
		},
		"it is not applied": {
			history{op(40, 50, put("c", 6), unknown), op(90, 99, get, at("b", 6))}, porcupine.Ok,
		},
		"it is applied before its request": {
			history{op(32, 35, get, at("c", 9)), op(40, 50, put("c", 6), unknown)}, porcupine.Illegal,
		},
		"it is applied and then lost": {
			history{op(40, 50, put("c", 6), unknown), op(60, 70, get, at("c", 9)), op(90, 99, get, at("b", 6))},
			porcupine.Illegal,
		},
		"a deletion of unknown outcome was applied": {
			history{op(40, 50, del(6), unknown), op(90, 99, get, at("", 0))}, porcupine.Ok,
		},
		"a deletion of unknown outcome is applied later": {
			history{op(40, 50, del(6), unknown), op(60, 70, get, at("b", 6))}, porcupine.Ok,
		},
		"a committed deletion is lost": {
			history{op(40, 50, del(6), done(7)), op(60, 70, get, at("b", 6))}, porcupine.Illegal,
		},
		"a deletion that came too late happened": {
			history{op(40, 50, del(5), unknown), op(60, 70, get, at("", 0))}, porcupine.Illegal,
		},
		"another key's history": {
			history{
				op(40, 50, opInput{Key: "l", Value: "c"}, done(7)),
				op(60, 70, opInput{Key: "l", Read: true}, at("c", 7)),
			}, porcupine.Ok,
		},
	} {
		h := append(append(history{}, two...), c.more...)
		if got := h.check(); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}
