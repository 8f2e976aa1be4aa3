package main

import (
	"bytes"
	"encoding/json"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"sigs.k8s.io/structured-merge-diff/v6/fieldpath"
	"sigs.k8s.io/structured-merge-diff/v6/typed"
)

func update(q *question) (answer, error) {
	return q.atItsTime(func(live runtime.Object, shift time.Duration) (runtime.Object, bool, error) {
		sent, err := q.object(q.Sent)
		if err != nil {
			return nil, false, err
		}
		shiftTimes(sent, shift)
		// Upstream tells an update from a create by the uid, which no manager owns.
		if stored := live.(metav1.Object); !isNull(q.Live) && stored.GetUID() == "" {
			stored.SetUID("stored")
		}
		object, err := q.fieldManager(&defaulter{}).Update(live, sent, q.Manager)
		return object, false, err
	})
}

func apply(q *question) (answer, error) {
	return q.atItsTime(func(live runtime.Object, _ time.Duration) (runtime.Object, bool, error) {
		// As in upstream's server, all numbers of a configuration are doubles.
		config := &unstructured.Unstructured{}
		exitOn(json.Unmarshal(q.Sent, &config.Object))
		var defaults defaulter
		object, err := q.fieldManager(&defaults).Apply(live, config, q.Manager, q.Force)
		return object, defaults.isCalled, err
	})
}

// defaulter sets no defaults. Upstream calls it only if an apply has changed the object.
type defaulter struct{ isCalled bool }

func (d *defaulter) Default(runtime.Object) { d.isCalled = true }

func (q *question) fieldManager(defaults *defaulter) *managedfields.FieldManager {
	reset := &fieldpath.Set{}
	exitOn(reset.FromJSON(bytes.NewReader(q.Reset)))
	filters := map[fieldpath.APIVersion]fieldpath.Filter{}
	for _, version := range q.Versions {
		// The server of custom resources collects the reset fields of all versions only for a subresource.
		if version == q.APIVersion || q.Subresource != "" {
			filters[fieldpath.APIVersion(version)] = fieldpath.NewExcludeSetFilter(reset)
		}
	}
	create := managedfields.NewDefaultFieldManager
	var objects interface {
		runtime.ObjectConvertor
		runtime.ObjectCreater
	} = builtIn
	if q.isCustom() {
		create, objects = managedfields.NewDefaultCRDFieldManager, webhook{}
	}
	manager, err := create(q.types(), objects, defaults, objects, q.gvk(), q.gvk().GroupVersion(), q.Subresource, filters)
	exitOn(err)
	return manager
}

// atItsTime runs a write as if the clock showed the time of the question. Upstream reads the real clock, so the times of the
// managers move to the present and back. A write during which the second changes is repeated.
func (q *question) atItsTime(write func(live runtime.Object, shift time.Duration) (runtime.Object, bool, error)) (answer, error) {
	for {
		live, err := q.object(q.Live)
		if err != nil {
			return nil, err
		}
		now := time.Now().Unix()
		shift := time.Unix(now, 0).Sub(q.Time)
		shiftTimes(live, shift)
		object, changed, err := write(live, shift)
		if err != nil {
			return nil, err
		}
		if time.Now().Unix() != now {
			continue
		}
		shiftTimes(object, -shift)
		if q.Ask == "apply" {
			return answer{"object": object, "changed": changed}, nil
		}
		return answer{"object": object}, nil
	}
}

func shiftTimes(object runtime.Object, shift time.Duration) {
	metadata := object.(metav1.Object)
	entries := metadata.GetManagedFields()
	for i, entry := range entries {
		if entry.Time != nil {
			entries[i].Time = &metav1.Time{Time: entry.Time.Add(shift)}
		}
	}
	if len(entries) > 0 {
		metadata.SetManagedFields(entries)
	}
}

// sets returns the fields of the sent object, and how the live object differs from it.
func sets(q *question) (answer, error) {
	var values [2]*typed.TypedValue
	for i, text := range []json.RawMessage{q.Sent, q.Live} {
		object := &unstructured.Unstructured{}
		exitOn(utiljson.Unmarshal(text, object))
		var err error
		if values[i], err = q.types().ObjectToTyped(object, typed.AllowDuplicates); err != nil {
			return nil, err
		}
	}
	all, err := values[0].ToFieldSet()
	if err != nil {
		return nil, err
	}
	changes, err := values[0].Compare(values[1])
	if err != nil {
		return nil, err
	}
	return answer{
		"of":       fieldsV1(all),
		"removed":  fieldsV1(changes.Removed),
		"modified": fieldsV1(changes.Modified),
		"added":    fieldsV1(changes.Added),
	}, nil
}

func fieldsV1(set *fieldpath.Set) json.RawMessage {
	text, err := set.ToJSON()
	exitOn(err)
	return text
}

// scale returns the managers of the scale of an object, and those of the object after the scale has got the sent ones. Live
// and Sent are lists of managers.
func scale(q *question) (answer, error) {
	var parent, sent []metav1.ManagedFieldsEntry
	if err := utiljson.Unmarshal(q.Live, &parent); err != nil {
		return nil, unreadable{err}
	}
	exitOn(utiljson.Unmarshal(q.Sent, &sent))
	paths := managedfields.ResourcePathMappings{}
	for _, version := range q.Versions {
		paths[version] = fieldpath.MakePathOrDie("spec", "replicas")
	}
	handler := managedfields.NewScaleHandler(parent, q.gvk().GroupVersion(), paths)
	seen, err := handler.ToSubresource()
	if err != nil {
		return nil, err
	}
	managers, err := handler.ToParent(sent)
	return answer{"scale": seen, "parent": managers}, err
}
