// Writes and reads the kinds that Kubernetes 1.37 makes stable, and its new fields, with that release's client-go, in JSON and
// in protobuf.
//
// The arguments are a kubeconfig and a file with one object on each line. The generated clients are not used, because they would
// compile the types of all groups.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"
	"time"

	autoscaling "k8s.io/api/autoscaling/v2"
	certificates "k8s.io/api/certificates/v1"
	core "k8s.io/api/core/v1"
	resource "k8s.io/api/resource/v1"
	storage "k8s.io/api/storage/v1"
	migration "k8s.io/api/storagemigration/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

var (
	scheme    = runtime.NewScheme()
	codecs    = serializer.NewCodecFactory(scheme, serializer.EnableStrict)
	encodings = []string{runtime.ContentTypeJSON, runtime.ContentTypeProtobuf}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func client(version schema.GroupVersion, encoding string) *rest.RESTClient {
	config := must(clientcmd.BuildConfigFromFlags("", os.Args[1]))
	config.APIPath, config.GroupVersion, config.NegotiatedSerializer = "/apis", &version, codecs.WithoutConversion()
	if version.Group == "" {
		config.APIPath = "/api"
	}
	config.ContentType, config.AcceptContentTypes = encoding, encoding
	return must(rest.RESTClientFor(config))
}

func main() {
	builder := runtime.NewSchemeBuilder(certificates.AddToScheme, resource.AddToScheme, migration.AddToScheme)
	must(0, builder.AddToScheme(scheme))
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	plain := client(migration.SchemeGroupVersion, runtime.ContentTypeJSON)
	settings := []byte(`{"metadata": {"name": "kontiki-settings"}, "data": {"preview": "1.37"}}`)
	must(plain.Post().AbsPath("/api/v1/namespaces/kube-system/configmaps").SetHeader("Content-Type", runtime.ContentTypeJSON).Body(settings).DoRaw(ctx))
	for plain.Get().Resource("storageversionmigrations").Do(ctx).Error() != nil {
		must(0, ctx.Err())
	}
	for line := range bytes.Lines(must(os.ReadFile(os.Args[2]))) {
		object, kind, err := codecs.UniversalDeserializer().Decode(line, nil, nil)
		if !runtime.IsNotRegisteredError(err) {
			check(ctx, must(object, err), *kind)
			fmt.Println("ok", kind.Kind)
		}
	}
	// The kinds are registered only now, so that the loop skips their objects in the file.
	builder = runtime.NewSchemeBuilder(autoscaling.AddToScheme, core.AddToScheme, storage.AddToScheme)
	must(0, builder.AddToScheme(scheme))
	checkFields(ctx)
}

// check creates an object in each encoding, and expects its spec in a read and a watch in each.
func check(ctx context.Context, object runtime.Object, kind schema.GroupVersionKind) {
	spec := func(object runtime.Object) any { return reflect.ValueOf(object).Elem().FieldByName("Spec").Interface() }
	for index, written := range encodings {
		name := fmt.Sprint("number-", index)
		object.(metav1.Object).SetName(name)
		request := func(verb, encoding string) *rest.Request {
			request := client(kind.GroupVersion(), encoding).Verb(verb).Resource(strings.ToLower(kind.Kind) + "s")
			return request.NamespaceIfScoped("default", kind.Kind == "PodCertificateRequest")
		}
		answers := []runtime.Object{must(request("POST", written).Body(object).Do(ctx).Get())}
		for _, read := range encodings {
			watch := must(request("GET", read).Param("watch", "true").Param("fieldSelector", "metadata.name="+name).Watch(ctx))
			answers = append(answers, (<-watch.ResultChan()).Object, must(request("GET", read).Name(name).Do(ctx).Get()))
			watch.Stop()
		}
		for _, answer := range answers {
			if !equality.Semantic.DeepEqual(spec(object), spec(answer)) {
				log.Fatalf("wrote %v as %s, and got %v", object, written, answer)
			}
		}
		must(0, request("DELETE", written).Name(name).Do(ctx).Error())
	}
}
