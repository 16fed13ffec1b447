// The Web Worker of the layout. Only the service graph loads it, after the first paint.
/*! Contains dagre and graphlib, Copyright (c) 2012-2014 Chris Pettitt, under the MIT license: https://github.com/dagrejs/dagre */
import { place } from "./layout";

addEventListener("message", ({ data }: MessageEvent<Parameters<typeof place>[]>) =>
  postMessage(data.map((job) => place(...job))),
);
