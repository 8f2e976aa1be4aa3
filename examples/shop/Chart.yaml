apiVersion: v2
name: shop
description: A web server behind an Ingress with the annotations of ingress-nginx
version: 1.0.0
