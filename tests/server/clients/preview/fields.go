package main

import (
	"context"
	"fmt"
	"log"
	"strings"

	autoscaling "k8s.io/api/autoscaling/v2"
	core "k8s.io/api/core/v1"
	storage "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// checkFields writes fields that Kubernetes 1.37 adds. The server must keep those whose gate is on, and drop the others.
func checkFields(ctx context.Context) {
	template := &core.PodTemplate{Template: core.PodTemplateSpec{Spec: core.PodSpec{
		Containers: []core.Container{{Name: "c", Image: "i"}},
		Volumes:    []core.Volume{{Name: "v", VolumeSource: core.VolumeSource{EmptyDir: &core.EmptyDirVolumeSource{Mode: new(int32(0o700))}}}},
	}}}
	roundTrip(ctx, core.SchemeGroupVersion, "PodTemplate", template, func(read *core.PodTemplate) bool {
		return read.Template.Spec.Volumes[0].EmptyDir.Mode == nil
	})

	node := &core.Node{
		Spec:   core.NodeSpec{PodPreemptionPolicy: &core.NodePodPreemptionPolicy{DisableResizePreemption: []string{"a"}}},
		Status: core.NodeStatus{NodeInfo: core.NodeSystemInfo{RunningInUserNamespace: new(true)}},
	}
	roundTrip(ctx, core.SchemeGroupVersion, "Node", node, func(read *core.Node) bool {
		running := read.Status.NodeInfo.RunningInUserNamespace
		return read.Spec.PodPreemptionPolicy == nil && running != nil && *running
	})

	// Every CSINode of this release has a status, even an empty one.
	roundTrip(ctx, storage.SchemeGroupVersion, "CSINode", &storage.CSINode{}, func(read *storage.CSINode) bool {
		return read.Status.StorageHealth == nil
	})

	target := autoscaling.CrossVersionObjectReference{APIVersion: "apps/v1", Kind: "Deployment", Name: "d"}
	condition := autoscaling.HorizontalPodAutoscalerCondition{Type: "OfTheTest", Status: core.ConditionTrue, ObservedGeneration: new(int64(7))}
	scaler := &autoscaling.HorizontalPodAutoscaler{
		Spec:   autoscaling.HorizontalPodAutoscalerSpec{MaxReplicas: 2, ScaleTargetRef: target},
		Status: autoscaling.HorizontalPodAutoscalerStatus{Conditions: []autoscaling.HorizontalPodAutoscalerCondition{condition}},
	}
	roundTrip(ctx, autoscaling.SchemeGroupVersion, "HorizontalPodAutoscaler", scaler, func(read *autoscaling.HorizontalPodAutoscaler) bool {
		observed := read.Status.Conditions[0].ObservedGeneration
		return observed != nil && *observed == 7
	})
}

// roundTrip writes an object in each encoding with strict validation, and checks the answers.
func roundTrip[T runtime.Object](ctx context.Context, version schema.GroupVersion, kind string, object T, isRight func(T) bool) {
	resource := strings.ToLower(kind) + "s"
	isNamespaced := !strings.HasSuffix(kind, "Node")
	for index, encoding := range encodings {
		name := fmt.Sprint("fields-", index)
		any(object).(metav1.Object).SetName(name)
		post := client(version, encoding).Post().Resource(resource).NamespaceIfScoped("default", isNamespaced)
		answer := must(post.Param("fieldValidation", "Strict").Body(object).Do(ctx).Get())
		// A new autoscaler loses its status.
		if kind == "HorizontalPodAutoscaler" {
			put := client(version, encoding).Put().Resource(resource).Namespace("default").Name(name).SubResource("status")
			answer = must(put.Param("fieldValidation", "Strict").Body(object).Do(ctx).Get())
		}
		if !isRight(answer.(T)) {
			log.Fatalf("wrote %v as %s, and got %v", object, encoding, answer)
		}
	}
	fmt.Println("ok", kind)
}
