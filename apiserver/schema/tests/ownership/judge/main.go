// The judge of the test program `ownership`. It reads one question per line, and prints on one line what upstream's field
// manager or patch code makes of it. It compares nothing: ../upstream.rs does.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/strategicpatch"
)

type question struct {
	Ask        string
	APIVersion string
	Kind       string
	// All versions of the kind, as group/version.
	Versions    []string
	Manager     string
	Subresource string
	Time        time.Time
	// The fields that the endpoint resets, as fieldsV1.
	Reset json.RawMessage
	Force bool
	// The stored object, or null.
	Live json.RawMessage
	// The body of the request.
	Sent json.RawMessage
}

type answer = map[string]any

// unreadable is an input that upstream refuses before it reaches the code in question.
type unreadable struct{ error }

var (
	input  = json.NewDecoder(os.Stdin)
	output = json.NewEncoder(os.Stdout)
)

var askable = map[string]func(*question) (answer, error){
	"define":    define,
	"update":    update,
	"apply":     apply,
	"sets":      sets,
	"scale":     scale,
	"merge":     mergePatch,
	"strategic": strategicPatch,
}

func main() {
	// Each collection visits all schemas, and one question runs at a time.
	debug.SetGCPercent(800)
	runtime.GOMAXPROCS(1)
	for {
		var q question
		err := input.Decode(&q)
		if err == io.EOF {
			return
		}
		exitOn(err)
		exitOn(output.Encode(respond(&q)))
	}
}

func respond(q *question) (result answer) {
	defer func() {
		if cause := recover(); cause != nil {
			result = answer{"panic": fmt.Sprint(cause)}
		}
	}()
	result, err := askable[q.Ask](q)
	switch err.(type) {
	case nil:
		return result
	case unreadable:
		return answer{"unreadable": err.Error()}
	default:
		return answer{"error": err.Error()}
	}
}

func mergePatch(q *question) (answer, error) {
	patched, err := jsonpatch.MergePatch(q.Live, q.Sent)
	return answer{"object": json.RawMessage(patched)}, err
}

func strategicPatch(q *question) (answer, error) {
	var live, patch map[string]any
	exitOn(utiljson.Unmarshal(q.Live, &live))
	exitOn(utiljson.Unmarshal(q.Sent, &patch))
	empty, err := builtIn.New(q.gvk())
	exitOn(err)
	patched, err := strategicpatch.StrategicMergeMapPatch(live, patch, empty)
	return answer{"object": patched}, err
}

func (q *question) gvk() schema.GroupVersionKind {
	return schema.FromAPIVersionAndKind(q.APIVersion, q.Kind)
}

func isNull(text json.RawMessage) bool {
	return len(text) == 0 || string(text) == "null"
}

// exitOn ends the program after a failure that is not an answer.
func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "judge:", err)
		os.Exit(1)
	}
}
