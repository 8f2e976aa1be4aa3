package main

import (
	"encoding/json"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	extensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/generated/openapi"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/client-go/applyconfigurations"
	"k8s.io/kube-openapi/pkg/validation/spec"
	"sigs.k8s.io/structured-merge-diff/v6/typed"
)

var (
	builtIn = runtime.NewScheme()
	// The schemas of client-go, which has none for the kinds of apiextensions.
	clientTypes = applyconfigurations.NewTypeConverter(builtIn)
	// The OpenAPI schemas of apiextensions and of the custom kinds, and what upstream makes of them.
	models     = map[string]*spec.Schema{}
	modelTypes managedfields.TypeConverter
)

func init() {
	exitOn(corev1.AddToScheme(builtIn))
	exitOn(appsv1.AddToScheme(builtIn))
	exitOn(extensionsv1.AddToScheme(builtIn))
	for name, definition := range openapi.GetOpenAPIDefinitions(reference) {
		models[name] = &definition.Schema
	}
	name := extensionsv1.CustomResourceDefinition{}.OpenAPIModelName()
	publish(name, models[name], extensionsv1.SchemeGroupVersion.WithKind("CustomResourceDefinition"))
}

// define adds a version of a custom kind. The question has its openAPIV3Schema.
func define(q *question) (answer, error) {
	var model spec.Schema
	exitOn(json.Unmarshal(q.Sent, &model))
	model.SetProperty("apiVersion", *spec.StringProperty())
	model.SetProperty("kind", *spec.StringProperty())
	model.SetProperty("metadata", spec.Schema{SchemaProps: spec.SchemaProps{Ref: reference(metav1.ObjectMeta{}.OpenAPIModelName())}})
	publish(strings.ReplaceAll(q.APIVersion, "/", ".")+"."+q.Kind, &model, q.gvk())
	return answer{}, nil
}

func publish(name string, model *spec.Schema, gvk schema.GroupVersionKind) {
	kinds := []any{map[string]any{"group": gvk.Group, "version": gvk.Version, "kind": gvk.Kind}}
	model.AddExtension("x-kubernetes-group-version-kind", kinds)
	models[name] = model
	var err error
	modelTypes, err = managedfields.NewTypeConverter(models, false)
	exitOn(err)
}

func reference(name string) spec.Ref {
	return spec.MustCreateRef("#/components/schemas/" + name)
}

func (q *question) isCustom() bool {
	return !builtIn.Recognizes(q.gvk())
}

func (q *question) types() managedfields.TypeConverter {
	if q.isCustom() || q.gvk().Group == extensionsv1.GroupName {
		return tolerant{modelTypes}
	}
	return clientTypes
}

// object decodes an object into the Go type that upstream's server has for it. Null is an empty object.
func (q *question) object(text json.RawMessage) (runtime.Object, error) {
	var creator runtime.ObjectCreater = builtIn
	if q.isCustom() {
		creator = webhook{}
	}
	object, err := creator.New(q.gvk())
	if err != nil || isNull(text) {
		return object, err
	}
	// The accessor of an unstructured object would hide metadata that a server does not decode.
	if err := utiljson.Unmarshal(text, &metav1.PartialObjectMetadata{}); err != nil {
		return nil, unreadable{err}
	}
	return object, utiljson.Unmarshal(text, object)
}

// webhook creates and converts the objects of a custom kind. The test converts them, so that both field managers see the
// same conversion.
type webhook struct{ runtime.ObjectConvertor }

func (webhook) New(gvk schema.GroupVersionKind) (runtime.Object, error) {
	object := &unstructured.Unstructured{}
	object.SetGroupVersionKind(gvk)
	return object, nil
}

func (webhook) ConvertToVersion(object runtime.Object, target runtime.GroupVersioner) (runtime.Object, error) {
	from, to := object.GetObjectKind().GroupVersionKind(), target.(schema.GroupVersion)
	if from.GroupVersion() == to {
		return object, nil
	}
	exitOn(output.Encode(answer{"convert": object, "to": to.String()}))
	var text json.RawMessage
	exitOn(input.Decode(&text))
	if isNull(text) {
		return nil, runtime.NewNotRegisteredErrForKind("judge", to.WithKind(from.Kind))
	}
	lastConverted = &unstructured.Unstructured{}
	return lastConverted, utiljson.Unmarshal(text, lastConverted)
}

var lastConverted *unstructured.Unstructured

// tolerant allows duplicate list items in a converted object. Upstream allows them in a stored object, but fails as soon as a
// manager has another version. Kontiki does not, and the rest of such a write is still worth comparing.
type tolerant struct{ managedfields.TypeConverter }

func (t tolerant) ObjectToTyped(object runtime.Object, options ...typed.ValidationOptions) (*typed.TypedValue, error) {
	if object == runtime.Object(lastConverted) {
		options = append(options, typed.AllowDuplicates)
	}
	return t.TypeConverter.ObjectToTyped(object, options...)
}
